//! RHEL and its relatives have no marker file. They need a reboot if a core package was installed after the boot.
//!
//! This asks rpm, because `dnf needs-restarting` is optional, and may contact repositories.

use std::io;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use khactl_sys::clock;

/// Since RHEL 9, and before it.
const DATABASES: [&str; 2] = ["/var/lib/rpm/rpmdb.sqlite", "/var/lib/rpm/Packages"];
/// Only a reboot replaces the running code of these.
const PACKAGES: &str = "kernel kernel-core kernel-rt kernel-uek linux-firmware microcode_ctl glibc systemd dbus dbus-broker dbus-daemon";
const RETRY_INTERVAL: Duration = Duration::from_mins(5);

/// Runs one query in the background after each change of the database.
struct Watch {
    /// The database's modification time when the last query began.
    queried: Option<SystemTime>,
    query: Option<JoinHandle<io::Result<bool>>>,
    retry_at: Duration,
    answer: bool,
}

impl Watch {
    const NEW: Self = Self {
        queried: None,
        query: None,
        retry_at: Duration::ZERO,
        answer: false,
    };

    fn poll(&mut self, modified: SystemTime, now: Duration, ask: fn() -> io::Result<bool>) -> bool {
        if let Some(query) = self.query.take_if(|query| query.is_finished()) {
            match query
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the query panicked")))
            {
                Ok(answer) => self.answer = answer,
                Err(error) => self.fail(&error, now),
            }
        }
        if self.query.is_none() && self.queried != Some(modified) && now >= self.retry_at {
            match std::thread::Builder::new().spawn(ask) {
                Ok(query) => (self.query, self.queried) = (Some(query), Some(modified)),
                Err(error) => self.fail(&error, now),
            }
        }
        self.answer
    }

    fn fail(&mut self, error: &io::Error, now: Duration) {
        tracing::warn!(%error, "rpm did not answer, so it is unknown whether this host needs a reboot");
        (self.queried, self.retry_at) = (None, now + RETRY_INTERVAL);
    }
}

/// The last answer; false on a host without rpm's database.
pub(super) fn needs_reboot() -> bool {
    static WATCH: Mutex<Watch> = Mutex::new(Watch::NEW);
    let modified = DATABASES
        .iter()
        .find_map(|path| std::fs::metadata(path).ok()?.modified().ok());
    modified.is_some_and(|modified| {
        let mut watch = WATCH.lock().unwrap_or_else(PoisonError::into_inner);
        watch.poll(modified, clock::boottime(), ask_rpm)
    })
}

fn ask_rpm() -> io::Result<bool> {
    // With `--all`, a package that is not installed is no error.
    let output = Command::new("rpm")
        .args(["--query", "--all", "--queryformat", "%{INSTALLTIME}\n"])
        .args(PACKAGES.split(' '))
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "it failed with {}",
            output.status
        )));
    }
    let now = clock::wall()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Ok(installed_since_boot(
        &String::from_utf8_lossy(&output.stdout),
        now,
        clock::boottime(),
    ))
}

/// A time in the future comes from a wrong clock, and would ask for a reboot after every boot.
fn installed_since_boot(times: &str, now: Duration, uptime: Duration) -> bool {
    let this_boot = now.saturating_sub(uptime).as_secs() + 1..=now.as_secs();
    let mut times = times.lines().filter_map(|line| line.parse().ok());
    times.any(|time: u64| this_boot.contains(&time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_installation_during_this_boot_counts() {
        let (now, uptime) = (Duration::from_secs(1_000), Duration::from_secs(100));
        for (times, expected) in [
            ("", false),
            ("5\n900\n", false),
            ("5\n901\n", true),
            ("1001\n", false),
            ("(none)\n", false),
        ] {
            assert_eq!(
                installed_since_boot(times, now, uptime),
                expected,
                "{times}"
            );
        }
    }

    #[test]
    fn rpm_is_asked_once_for_each_change_and_again_after_a_failure() {
        let (yes, no): (fn() -> _, fn() -> _) = (|| Ok(true), || Ok(false));
        let mut watch = Watch::NEW;
        for (modified_s, now_s, ask, expected) in [
            (1, 0, no, false),
            (1, 1, yes, false),
            (2, 2, || Err(io::Error::other("locked")), false),
            (2, 3, yes, false),
            (2, 302, yes, true),
        ] {
            let modified = SystemTime::UNIX_EPOCH + Duration::from_secs(modified_s);
            let now = Duration::from_secs(now_s);
            watch.poll(modified, now, ask);
            while watch.query.is_some() {
                std::thread::yield_now();
                watch.poll(modified, now, ask);
            }
            assert_eq!(watch.answer, expected, "{now_s}");
        }
    }
}
