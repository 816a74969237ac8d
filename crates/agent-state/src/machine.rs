//! The cluster state as Raft's state machine.

use khactl_errors::codes;
use khactl_model::state::{AuditEntry, ClusterState, Refused};
use khactl_plan::spec::features::SUPPORTED_LEVEL;
use khactl_proto::entry;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The newest snapshot version that this agent reads. It reads all older ones too.
const SNAPSHOT_VERSION: u32 = snapshot_version(SUPPORTED_LEVEL);

/// Each feature level has its own snapshot version, which older agents reject. Otherwise they would drop the state that they do not know.
const fn snapshot_version(feature_level: u32) -> u32 {
    feature_level.saturating_add(1)
}

#[derive(Serialize)]
struct SnapshotOut<'a> {
    version: u32,
    state: &'a ClusterState,
}

#[derive(Deserialize)]
struct SnapshotIn {
    version: u32,
    state: ClusterState,
}

pub fn snapshot_of(state: &ClusterState) -> Vec<u8> {
    let version = snapshot_version(state.feature_level);
    serde_json::to_vec(&SnapshotOut { version, state })
        .expect("the state has string keys and no foreign types")
}

/// Applies the log to the cluster state.
#[derive(Debug, Default)]
pub struct ClusterMachine {
    /// Shared with readers, because it is read many times a second but changes only a few times a day.
    state: Arc<ClusterState>,
}

impl ClusterMachine {
    /// The state as of the last applied entry.
    pub fn state(&self) -> &Arc<ClusterState> {
        &self.state
    }
}

impl khactl_raft::Machine for ClusterMachine {
    /// After a restart, entries newer than the last snapshot are applied and logged again, with the same index.
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8> {
        let outcome = match entry::decode(command) {
            Ok(entry) => {
                let outcome = Arc::make_mut(&mut self.state).apply(&entry);
                if let Some(audit) = AuditEntry::of(&entry, &outcome) {
                    let AuditEntry {
                        at_ms,
                        actor,
                        action,
                        outcome,
                    } = audit;
                    tracing::info!(index, at_ms, actor, action, outcome, "audit");
                }
                outcome
            }
            // `check_command` keeps such an entry out of every log that this build accepts.
            Err(error) => Err(Refused {
                code: codes::ENTRY_TOO_NEW,
                wrong: error.to_string(),
                advice: "upgrade khad on this host".to_owned(),
            }),
        };
        entry::encode_answer(&outcome)
    }

    fn snapshot(&self) -> Vec<u8> {
        snapshot_of(&self.state)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), String> {
        let snapshot: SnapshotIn = serde_json::from_slice(bytes)
            .map_err(|error| format!("the snapshot of the cluster state is damaged: {error}"))?;
        if !(1..=SNAPSHOT_VERSION).contains(&snapshot.version) {
            return Err(format!(
                "the snapshot of the cluster state has version {}, and this khad reads up to {SNAPSHOT_VERSION}; upgrade khad on this host",
                snapshot.version
            ));
        }
        if snapshot.state.feature_level > SUPPORTED_LEVEL {
            return Err("the snapshot of the cluster state is damaged: its feature level does not match its version".to_owned());
        }
        self.state = Arc::new(snapshot.state);
        Ok(())
    }

    fn check_command(command: &[u8]) -> Result<(), String> {
        entry::decode(command)
            .map(drop)
            .map_err(|error| error.to_string())
    }

    fn check_snapshot(bytes: &[u8]) -> Result<(), String> {
        Self::default().restore(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::{Arc, Mutex};

    use super::*;
    use khactl_model::command::{Command, Entry};
    use khactl_raft::Machine;
    use proptest::prelude::*;

    /// Captures log output.
    #[derive(Clone, Default)]
    struct LogCapture(Arc<Mutex<Vec<u8>>>);

    impl io::Write for LogCapture {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn audit_log_records_actor_action_and_outcome() {
        let captured = LogCapture::default();
        let writer = captured.clone();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        let entry = |command| {
            entry::encode(&Entry {
                actor: "root@cp1".into(),
                at_ms: 5,
                command,
            })
        };
        tracing::subscriber::with_default(log, || {
            let mut machine = ClusterMachine::default();
            let _ = machine.apply(7, &entry(Command::DropToken { id: "none".into() }));
            // Steps go to the journal, not the audit log.
            let _ = machine.apply(
                8,
                &entry(Command::RecordStep {
                    operation: 1,
                    step: "etcd".into(),
                    state: khactl_model::command::StepState::Finished,
                    text: String::new(),
                }),
            );
            assert_eq!(machine.state().audit.len(), 1);
        });
        let bytes = captured.0.lock().unwrap().clone();
        let text = String::from_utf8(bytes).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        for part in [
            "INFO",
            "index=7",
            "at_ms=5",
            "actor=\"root@cp1\"",
            "action=\"revoke token none\"",
            "outcome=\"KHA2010\"",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn a_snapshot_restores_the_same_state_and_a_newer_one_is_refused() {
        let mut machine = ClusterMachine::default();
        let command = entry::encode(&Entry {
            actor: "root@cp1".into(),
            at_ms: 5,
            command: Command::DropToken { id: "none".into() },
        });
        let answer = entry::decode_answer(&machine.apply(1, &command)).unwrap();
        assert_eq!(answer.unwrap_err().code, "KHA2010");
        let mut other = ClusterMachine::default();
        other.restore(&machine.snapshot()).unwrap();
        assert_eq!(other.state(), machine.state());

        let text = String::from_utf8(machine.snapshot()).unwrap();
        let version = SNAPSHOT_VERSION + 1;
        let newer = text.replace("\"version\":1", &format!("\"version\":{version}"));
        let error = other.restore(newer.as_bytes()).unwrap_err();
        assert!(error.contains(&format!("version {version}")), "{error}");
        assert_eq!(other.state(), machine.state());
    }

    #[test]
    fn each_feature_level_has_its_own_snapshot_version() {
        let mut machine = ClusterMachine::default();
        assert!(machine.snapshot().starts_with(b"{\"version\":1,"));
        for (level, start) in [
            (1, b"{\"version\":2,"),
            (2, b"{\"version\":3,"),
            (3, b"{\"version\":4,"),
            (4, b"{\"version\":5,"),
            (6, b"{\"version\":7,"),
            (7, b"{\"version\":8,"),
        ] {
            let command = Command::RaiseFeatureLevel {
                level,
                host_ids: Vec::new(),
            };
            let entry = Entry {
                actor: "root@cp1".into(),
                at_ms: 5,
                command,
            };
            machine.apply(1, &entry::encode(&entry));
            assert!(machine.snapshot().starts_with(start));
            let mut other = ClusterMachine::default();
            other.restore(&machine.snapshot()).unwrap();
            assert_eq!(other.state().feature_level, level);
        }
    }

    #[test]
    fn a_command_of_a_newer_agent_is_refused_before_it_gets_into_the_log() {
        assert!(
            ClusterMachine::check_command(b"\x08\x63")
                .unwrap_err()
                .contains("version 99")
        );
    }
    proptest! {
        #[test]
        fn a_damaged_snapshot_is_refused_or_is_a_state(
            at in any::<prop::sample::Index>(),
            bytes in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            let mut snapshot = ClusterMachine::default().snapshot();
            let at = at.index(snapshot.len());
            let end = snapshot.len().min(at + bytes.len());
            snapshot.splice(at..end, bytes);
            let mut machine = ClusterMachine::default();
            let accepted = machine.restore(&snapshot).is_ok();
            prop_assert_eq!(ClusterMachine::check_snapshot(&snapshot).is_ok(), accepted);
            prop_assert_eq!(ClusterMachine::check_snapshot(&machine.snapshot()), Ok(()));
        }

        #[test]
        fn arbitrary_bytes_are_applied_without_harm(command in prop::collection::vec(any::<u8>(), 0..200)) {
            let answer = ClusterMachine::default().apply(1, &command);
            prop_assert!(entry::decode_answer(&answer).is_ok());
        }
    }
}
