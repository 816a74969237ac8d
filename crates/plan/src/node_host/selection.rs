//! Which configuration a node runs.
//!
//! ```text
//! in its turn ──► trial ──healthy for a minute──► confirmed
//!                   └──containerd or the kubelet fails──► the previous one, until the next turn or another spec
//! ```

use khactl_model::facts::STABLE_MS;
use khactl_model::nodes::{Desired, NodeConfig};
use khactl_model::spec::AddressPrefix;
use serde::{Deserialize, Serialize};

use super::{Cx, Daemon};

/// More than the exits that removing outdated checkpoints takes.
const EXITS_MAX: u32 = 5;
/// Less than the time after which a rollout gives up on a node.
const UNHEALTHY_MS_MAX: u64 = 180_000;

/// What the running Pods were started with. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    pub config: Option<NodeConfig>,
    pub ranges: Vec<AddressPrefix>,
    /// The configuration to return to, while `config` is on trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<NodeConfig>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejection: Option<Rejection>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rejection {
    pub id: String,
    /// The process that failed.
    pub process: String,
    /// The name of the flag from `kubelet.extraArgs` that the kubelet has refused, if that was the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flag: Option<String>,
    /// Once the turn of the failure has ended, a turn is a new one.
    pub turn_ended: bool,
}

impl Selection {
    pub fn runs_pods(&self, desired: &Desired) -> bool {
        desired.config.is_some() || self.config.is_some()
    }
}

pub(super) fn next(cx: &Cx<'_>) -> Selection {
    let (facts, turn) = (cx.facts, cx.desired.switch);
    let mut next = facts.selection.clone();
    // Without a desired configuration, `switch` says nothing about the turn.
    if let Some(wanted) = &cx.desired.config {
        next.rejection
            .take_if(|rejection| rejection.id != wanted.id || (rejection.turn_ended && turn));
        if let Some(rejection) = &mut next.rejection {
            rejection.turn_ended = !turn;
        }
        // A node takes its first configuration at once, and later ones only in its turn.
        let due = next.config.as_ref().is_none_or(|own| turn && own != wanted);
        if due && next.rejection.is_none() && facts.fetched(wanted).is_some() {
            let replaced = next.config.replace(wanted.clone());
            let works = Daemon::ALL.iter().all(|one| facts.process(*one).serves());
            if works || next.previous.is_none() {
                next.previous = replaced;
            }
            next.previous.take_if(|previous| previous == wanted);
            return next;
        }
    }
    let Some((config, previous)) = next.config.as_ref().zip(next.previous.as_ref()) else {
        return next;
    };
    let stable = |daemon| {
        let process = facts.process(daemon);
        process.serves() && process.age_ms(cx.now_ms) >= STABLE_MS
    };
    if Daemon::ALL.into_iter().all(stable) {
        next.previous = None;
    } else if let Some(failed) = Daemon::ALL.into_iter().find(|daemon| fails(cx, *daemon))
        && facts.is_runnable(previous)
    {
        next.rejection = Some(Rejection {
            id: config.id.clone(),
            process: failed.to_string(),
            flag: refused_flag(&config.kubelet_args, &facts.process(failed).output),
            turn_ended: !turn,
        });
        next.config = next.previous.take();
    }
    next
}

/// The name comes from the spec, so no text of the log reaches the status.
fn refused_flag(args: &[String], output: &str) -> Option<String> {
    let mut lines = output.lines();
    let error = lines.find(|line| line.contains("failed to parse kubelet flag"))?;
    let is_named = |name: &&str| {
        let mut words = error.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        words.any(|word| word == *name)
    };
    let mut names = args.iter().filter_map(|arg| Some(arg.split_once('=')?.0));
    names.find(is_named).map(str::to_owned)
}

fn fails(cx: &Cx<'_>, daemon: Daemon) -> bool {
    let record = cx.history.process(daemon);
    record.exits >= EXITS_MAX || record.unhealthy_ms(cx.now_ms) >= UNHEALTHY_MS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_flag_of_the_spec_is_named_as_the_cause() {
        let args = ["--max=1", "--max-pods=many"].map(str::to_owned);
        for (error, flag) in [
            ("unknown flag: --max", Some("--max")),
            (
                r#"invalid argument \"many\" for \"--max-pods\" flag"#,
                Some("--max-pods"),
            ),
            ("unknown flag: --other", None),
        ] {
            let output = format!(r#""command failed" err="failed to parse kubelet flag: {error}""#);
            assert_eq!(refused_flag(&args, &output).as_deref(), flag);
        }
        assert_eq!(refused_flag(&args, "Flag --max has been deprecated"), None);
    }
}
