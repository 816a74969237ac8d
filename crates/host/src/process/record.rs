//! What is on the disk of one process: enough to find it again and to go on counting its ends.

use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use khactl_model::component::ComponentName;
use khactl_model::facts::{ExitFact, FENCED, MishapsFact, ProcessFact, STABLE_MS};
use serde::{Deserialize, Serialize};

use crate::error::HostError;
use crate::files::{self, Attributes};

use super::program::ProgramFile;

/// A record holds one program's name and a few numbers.
const RECORD_BYTES_MAX: u64 = 64 * 1024;

/// So late the end of a process may be on record, while the supervisor stands still or is being replaced.
const RECORDED_MS: u64 = 2_000;

/// How a process ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It called exit.
    Code(i32),
    /// A signal killed it.
    Signal(i32),
    /// It was no child of whoever saw it end, and the kernel tells nobody else.
    Unknown,
    /// It never ran.
    NotStarted(String),
    /// It ended with its host.
    HostRestarted,
    /// It was ended because it did not answer: why, and how it ended then.
    Hung(String, Box<Ending>),
}

impl From<ExitStatus> for Ending {
    fn from(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Self::Code(code),
            (None, Some(signal)) => Self::Signal(signal),
            (None, None) => Self::Unknown,
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
            Self::Unknown => f.write_str("unknown (adopted)"),
            Self::NotStarted(why) => write!(f, "could not be started: {why}"),
            Self::HostRestarted => f.write_str("unknown (the host restarted)"),
            Self::Hung(why, ending) => write!(f, "stopped because {why} ({ending})"),
        }
    }
}

/// A process that was started or is about to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The component.
    pub(crate) name: ComponentName,
    /// The cluster it was started for.
    pub(crate) cluster: String,
    /// The boot that all times and ids here belong to.
    pub(crate) boot: String,
    /// This very start; the child carries it in its environment.
    pub(crate) start: String,
    /// The program.
    pub(crate) program: PathBuf,
    /// The file that this was at the start; `None` if its process ran another one already, or that is not known.
    #[serde(default)]
    pub(crate) file: Option<ProgramFile>,
    /// Digest of everything it was started with.
    pub(crate) digest: String,
    /// CLOCK_BOOTTIME in milliseconds.
    pub(crate) started_at_ms: u64,
    /// 0 until it is spawned.
    pub(crate) pid: u32,
    /// Clock ticks since boot; with the id it names the process. 0 until it is spawned.
    pub(crate) start_ticks: u64,
    /// How it ended.
    pub(crate) exit: Option<ExitFact>,
    /// How the one before it ended.
    #[serde(default)]
    pub(crate) exit_before: Option<ExitFact>,
    /// Consecutive ends soon after the start.
    pub(crate) quick_exits: u32,
    /// Ends since the boot that nobody had asked for.
    #[serde(default)]
    pub(crate) mishaps: MishapsFact,
}

impl Record {
    fn path(records: &Path, name: ComponentName) -> PathBuf {
        records.join(format!("{name}.json"))
    }

    /// The record of a component; `None` if there is none. One that cannot be understood is
    /// reported and taken for none: its process is found by its marker all the same.
    pub(crate) fn load(records: &Path, name: ComponentName) -> Result<Option<Self>, HostError> {
        let path = Self::path(records, name);
        let Some(text) = files::read_now(&path, RECORD_BYTES_MAX)? else {
            return Ok(None);
        };
        match serde_json::from_slice::<Self>(&text) {
            Ok(record) => Ok(Some(record)),
            Err(error) => {
                tracing::warn!(component = %name, path = %path.display(), %error, "unreadable process record");
                Ok(None)
            }
        }
    }

    /// Writes it down. No process waits for its disk over this: khavip's start least of all.
    pub(crate) fn store(&self, records: &Path) -> Result<(), HostError> {
        let path = Self::path(records, self.name);
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| HostError::write(&path)(error.into()))?;
        files::write_until_reboot(&path, &text, Attributes::mode(0o600))
    }

    /// Notes its end. An end that was asked for does not count among the quick ones; that of a process which never served,
    /// `unproven`, always does.
    pub(crate) fn end(&mut self, ending: &Ending, asked_for: bool, unproven: bool, now: Duration) {
        let at_ms = millis(now);
        let stable = !unproven && at_ms.saturating_sub(self.started_at_ms) >= STABLE_MS;
        self.quick_exits = if asked_for || stable {
            0
        } else {
            self.quick_exits.saturating_add(1)
        };
        if !asked_for {
            self.mishaps = MishapsFact {
                ends: self.mishaps.ends.saturating_add(1),
                last: ending.to_string(),
            };
        }
        self.exit = Some(ExitFact {
            at_ms,
            how: ending.to_string(),
        });
    }

    /// khavip killed the fenced process of this component at that time, in milliseconds of CLOCK_BOOTTIME, as its host was cut off:
    /// if an end on record is that one, it counts for no quick end any more. True if something changed.
    pub(crate) fn excuse(&mut self, killed_at_ms: u64) -> bool {
        let killed = |exit: &&mut ExitFact| {
            let told = exit.how == Ending::Signal(9).to_string()
                || exit.how == Ending::Unknown.to_string();
            told && (killed_at_ms..=killed_at_ms + RECORDED_MS).contains(&exit.at_ms)
        };
        let ends = [self.exit.as_mut(), self.exit_before.as_mut()];
        let Some(exit) = ends.into_iter().flatten().find(killed) else {
            return false;
        };
        if self.mishaps.last == exit.how {
            FENCED.clone_into(&mut self.mishaps.last);
        }
        FENCED.clone_into(&mut exit.how);
        self.quick_exits = self.quick_exits.saturating_sub(1);
        true
    }

    /// As planning sees it.
    pub(crate) fn fact(&self, running: bool, unproven: bool, now: Duration) -> ProcessFact {
        let stable =
            running && !unproven && millis(now).saturating_sub(self.started_at_ms) >= STABLE_MS;
        ProcessFact {
            pid: self.pid,
            running,
            digest: self.digest.clone(),
            started_at_ms: self.started_at_ms,
            start_ticks: self.start_ticks,
            exit: self.exit.clone(),
            last_exit: self.exit.clone().or_else(|| self.exit_before.clone()),
            quick_exits: if stable { 0 } else { self.quick_exits },
            mishaps: self.mishaps.clone(),
        }
    }
}

/// Whole milliseconds of a time since boot.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record {
            name: ComponentName::Etcd,
            cluster: "c".to_owned(),
            boot: "b".to_owned(),
            start: "s".to_owned(),
            program: "/x/etcd".into(),
            file: None,
            digest: "d".to_owned(),
            started_at_ms: 1_000,
            pid: 7,
            start_ticks: 9,
            exit: None,
            exit_before: None,
            quick_exits: 2,
            mishaps: MishapsFact::default(),
        }
    }

    #[test]
    fn quick_ends_are_counted_and_a_stable_run_or_a_stop_forgets_them() {
        let mut quick = record();
        quick.end(&Ending::Code(1), false, false, Duration::from_secs(2));
        assert_eq!(quick.quick_exits, 3);
        assert_eq!(
            quick.exit,
            Some(ExitFact {
                at_ms: 2_000,
                how: "exit code 1".to_owned()
            })
        );

        let mut stable = record();
        stable.end(
            &Ending::Signal(9),
            false,
            false,
            Duration::from_millis(1_000 + STABLE_MS),
        );
        assert_eq!(
            (stable.quick_exits, stable.exit.unwrap().how.as_str()),
            (0, "signal 9")
        );
        // It shows all the same that it ended.
        let once = MishapsFact {
            ends: 1,
            last: "signal 9".to_owned(),
        };
        assert_eq!(stable.mishaps, once);

        let mut asked = record();
        asked.end(&Ending::Unknown, true, true, Duration::from_secs(2));
        assert_eq!((asked.quick_exits, asked.mishaps.ends), (0, 0));

        // It was ended because it never came up, after its five minutes.
        let mut never_up = record();
        never_up.end(&Ending::Signal(15), false, true, Duration::from_mins(5));
        assert_eq!(never_up.quick_exits, 3);
    }

    #[test]
    fn what_khavip_killed_has_not_failed() {
        let mut ended = record();
        ended.end(&Ending::Signal(9), false, false, Duration::from_secs(5));
        assert!(!ended.excuse(5_001) && !ended.excuse(2_999));
        assert!(ended.excuse(4_990));
        assert_eq!(ended.quick_exits, 2);
        let exit = ended.exit.clone().unwrap();
        assert_eq!(
            (exit.how.as_str(), ended.mishaps.last.as_str()),
            (FENCED, FENCED)
        );
        assert!(!ended.excuse(4_990), "once");

        // Also when the next one runs already; what ended otherwise did fail.
        let mut next = record();
        next.exit_before = Some(ExitFact {
            how: "signal 9".to_owned(),
            ..exit
        });
        assert!(next.excuse(4_990));
        next.exit_before.as_mut().unwrap().how = "exit code 1".to_owned();
        assert!(!next.excuse(4_990));
    }

    #[test]
    fn a_long_run_shows_no_quick_ends() {
        let at = |ms, unproven| {
            let now = Duration::from_millis(ms);
            record().fact(true, unproven, now).quick_exits
        };
        assert_eq!(at(2_000, false), 2);
        assert_eq!(at(1_000 + STABLE_MS, false), 0);
        assert_eq!(at(1_000 + STABLE_MS, true), 2);
    }

    #[test]
    fn record_survives_the_disk_and_garbage_is_taken_for_none() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(
            Record::load(directory.path(), ComponentName::Etcd).unwrap(),
            None
        );
        record().store(directory.path()).unwrap();
        assert_eq!(
            Record::load(directory.path(), ComponentName::Etcd).unwrap(),
            Some(record())
        );
        std::fs::write(directory.path().join("etcd.json"), "{").unwrap();
        assert_eq!(
            Record::load(directory.path(), ComponentName::Etcd).unwrap(),
            None
        );
    }
}
