//! Deletes the rules of the NetworkPolicy add-on after it is turned off. A host that never had the add-on is left alone, because its
//! operator may run kube-router.

use std::io;
use std::time::Duration;

use crate::undo::Undo;
use crate::{Options, iptables, tools};

const INTERVAL: Duration = Duration::from_secs(10);
/// The add-on's Pod writes its rules again until it is deleted, so they must stay away for this long.
const QUIET: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(crate) struct PolicyRules {
    due: Duration,
    absent_since: Option<Duration>,
}

impl PolicyRules {
    pub(crate) async fn follow(
        &mut self,
        options: &Options,
        enabled: bool,
        now: Duration,
    ) -> io::Result<()> {
        if enabled {
            *self = Self::default();
            return Undo::update(options, |undo| undo.policy_rules = true);
        }
        if now < self.due || Undo::load(options)?.is_none_or(|undo| !undo.policy_rules) {
            return Ok(());
        }
        let found = iptables::remove_policies().await?;
        if tools::locate("iptables-save").is_none()
            && tools::run("nft", "list chains", "")
                .await?
                .contains("chain KUBE-ROUTER-")
        {
            return Err(io::Error::other(
                "removing kube-router's chains needs iptables or a reboot",
            ));
        }
        if self.is_finished(found, now) {
            Undo::update(options, |undo| undo.policy_rules = false)?;
        }
        Ok(())
    }

    /// Records the result of a pass.
    fn is_finished(&mut self, found: bool, now: Duration) -> bool {
        let since = self.absent_since.filter(|_| !found).unwrap_or(now);
        (self.due, self.absent_since) = (now + INTERVAL, Some(since));
        now >= since + QUIET
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_that_return_prolong_the_cleanup() {
        let mut rules = PolicyRules::default();
        assert!(!rules.is_finished(false, QUIET));
        assert!(!rules.is_finished(true, QUIET * 2));
        assert!(!rules.is_finished(false, QUIET * 2 + INTERVAL));
        assert!(rules.is_finished(false, QUIET * 3));
    }
}
