//! Makes supervised processes the OOM killer's last choice, and recognizes its kills. A score of -1000 would exempt them, even if they leak.

use std::fs::OpenOptions;
use std::io::Write as _;

use khactl_model::status::diagnosis::{OOM_KILLED, OOM_NEARBY};
use khactl_sys::pidfd::PidFd;

use super::ProcessName;

/// Upstream's scores: that of a node-critical Pod for a component, and that of `containerd.service`, to which its shims add one. The
/// kubelet sets its own, from its configuration.
fn score(name: ProcessName) -> Option<&'static str> {
    match name {
        ProcessName::Component(_) => Some("-997"),
        ProcessName::Containerd => Some("-999"),
        ProcessName::Kubelet => None,
    }
}

/// Sets the score of a started or adopted process. Best effort: it needs CAP_SYS_RESOURCE.
pub(super) fn protect(name: ProcessName, process: &PidFd) {
    let Some(score) = score(name) else { return };
    let path = format!("/proc/{}/oom_score_adj", process.pid());
    // If the process still runs after the file was opened, the file is its own and not that of a reused PID.
    if let Ok(mut file) = OpenOptions::new().write(true).open(path)
        && process.has_exited().is_ok_and(|exited| !exited)
        && let Err(error) = file.write_all(score.as_bytes())
    {
        tracing::debug!(component = %name, %error, "cannot set the OOM score");
    }
}

/// The kernel's count of OOM kills, after the words for a kill that it includes. khad's unit may not read the kernel's log.
type Count = (&'static str, u64);

pub(super) fn count() -> Option<Count> {
    let (words, text) = match super::cgroup::memory_events() {
        Some(events) => (OOM_KILLED, events),
        None => (OOM_NEARBY, std::fs::read_to_string("/proc/vmstat").ok()?),
    };
    Some((words, crate::resources::number(&text, "oom_kill ")?))
}

/// The last two counts, the older first. The newer one may already include a kill whose victim is still exiting.
#[derive(Debug, Default)]
pub(super) struct Kills([Option<Count>; 2]);

impl Kills {
    pub(super) fn sample(&mut self, now: Option<Count>) {
        self.0 = [self.0[1], now];
    }

    /// The words for an exit, if a recent kill has not been attributed to another one.
    pub(super) fn attribute(&mut self, (words, now): Count) -> Option<&'static str> {
        let before = self.0.iter().flatten().find(|known| known.0 == words)?.1;
        if now <= before {
            return None;
        }
        for known in self.0.iter_mut().flatten() {
            known.1 = known.1.max(before + 1);
        }
        Some(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_explains_one_exit_and_only_while_it_is_recent() {
        let mut kills = Kills::default();
        assert_eq!(kills.attribute((OOM_KILLED, 4)), None);
        kills.sample(Some((OOM_KILLED, 4)));
        kills.sample(Some((OOM_KILLED, 5)));
        assert_eq!(kills.attribute((OOM_NEARBY, 9)), None);
        assert_eq!(kills.attribute((OOM_KILLED, 5)), Some(OOM_KILLED));
        assert_eq!(kills.attribute((OOM_KILLED, 5)), None);
        kills.sample(Some((OOM_KILLED, 6)));
        kills.sample(Some((OOM_KILLED, 6)));
        assert_eq!(kills.attribute((OOM_KILLED, 6)), None);
    }
}
