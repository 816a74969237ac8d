//! The rule by which every supervised process is started, restarted and left alone.
//!
//! ```text
//! never started ------------------> start
//! runs with the wanted digest ----> leave it
//! runs with another --------------> restart when it is its host's turn
//! runs and hangs -----------------> end it; from then on as if it had ended by itself
//! ended after a stable run -------> start at once
//! ended with other arguments -----> start at once: its ends say nothing of these
//! ended n times soon after start -> wait 250 ms * 2^(n-1), at most 30 s, then start
//! ```
//!
//! khavip is given another [`Patience`]: without it the host has no part in the VIP. So are controller-manager and
//! scheduler after the first SIGKILLs in a row, which khavip's fence gives them whenever the host is cut off. An API server that hangs while
//! no other one serves is ended later: all of them may be short of the same thing.

use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::facts::{CrashFact, FENCED, Facts, ProbeFact, ProcessFact, STABLE_MS};
use khactl_model::state::{Host, Role};
use khactl_model::status::Problem;

use crate::cause::probable_cause;
use crate::component::{Plan, Status};
use crate::cx::Cx;
use crate::digest::digest;
use crate::effect::{Effect, ProcessSpec};
use crate::problem;

/// Short enough that one mishap is hardly noticed.
const DELAY_FIRST_MS: u64 = 250;
/// Long enough that a process which cannot start leaves the host its processor.
const DELAY_MAX_MS: u64 = 30_000;
/// So many quick ends in a row are no mishap.
const QUICK_EXITS_LOUD: u32 = 3;
/// Of a process that is no longer wanted here.
pub(crate) const GRACE_MS: u64 = 20_000;

/// Of a process that hangs: it does not get to hear the SIGTERM, but one that is only very slow may.
const HUNG_GRACE_MS: u64 = 1_000;

/// So many times as long as its liveness probe says an API server may hang while no other one serves. An overload that stops
/// them all for seconds passes; all of them starting at once would be the next one, so that each host has once more than the one
/// before it.
const ALONE_PATIENCES: u64 = 3;

/// Ends that say nothing of a process that may be killed at any time: by SIGKILL, and while no khad was there to see how.
const SAY_NOTHING: [&str; 3] = ["signal 9", "unknown (adopted)", FENCED];

/// So many quick ends in a row say something all the same.
const KILLED_OFTEN: u32 = 5;

/// How long a process must have run for its end to be no failure to start, and how long its next start is put
/// off at the most.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) stable_ms: u64,
    pub(crate) delay_max_ms: u64,
}

impl Patience {
    /// For the components that need a while to come up: the count of quick ends says it all.
    const USUAL: Self = Self {
        stable_ms: u64::MAX,
        delay_max_ms: u64::MAX,
    };
    /// For one that is up within milliseconds: what ran for a second did start, whoever ended it.
    pub(crate) const SHORT: Self = Self {
        stable_ms: 1_000,
        delay_max_ms: 1_000,
    };
}

/// Plans a process: running as wanted, its newest probe decides whether it is ready.
pub(crate) fn keep(cx: &Cx<'_>, spec: ProcessSpec) -> Plan {
    keep_with(cx, spec, Patience::USUAL)
}

/// Plans a process that khavip ends when no majority answers: a SIGKILL says nothing of the program, unless it comes again and
/// again, as from a kernel that is short of memory.
pub(crate) fn keep_fenced(cx: &Cx<'_>, spec: ProcessSpec) -> Plan {
    let killed = cx.process(spec.name).is_some_and(|process| {
        let exit = process.exit.as_ref();
        process.quick_exits < KILLED_OFTEN
            && exit.is_some_and(|exit| SAY_NOTHING.contains(&exit.how.as_str()))
    });
    let patience = if killed {
        Patience::SHORT
    } else {
        Patience::USUAL
    };
    keep_with(cx, spec, patience)
}

/// The same with another patience.
pub(crate) fn keep_with(cx: &Cx<'_>, mut spec: ProcessSpec, patience: Patience) -> Plan {
    let name = spec.name;
    for (key, value) in cx.spec.control_plane.extra_env(name).into_iter().flatten() {
        spec.env.retain(|(known, _)| known != key);
        spec.env.push((key.clone(), value.clone()));
    }
    let files = crate::spec_files::fingerprint(cx.spec, name);
    spec.env
        .extend(files.map(|digest| ("KHACTL_FILES".to_owned(), digest)));
    // A restart changes the digest, so it happens exactly once, whenever khad crashes.
    if let Some(operation) = cx.host.restarts.get(&name) {
        spec.env
            .push(("KHACTL_RESTART".to_owned(), operation.to_string()));
    }
    let wanted = digest(&spec);
    match cx.process(name) {
        None => start(spec, "it is starting for the first time"),
        Some(process)
            if process.running && (process.digest == wanted || awaits_turn(cx, process, name)) =>
        {
            let outdated = process.digest != wanted;
            match cx.probe(name) {
                Some(ProbeFact {
                    hung: Some(why),
                    hung_since_ms,
                    ..
                }) => {
                    let until_ms = hung_since_ms + respite_ms(cx, name);
                    if cx.now_ms < until_ms {
                        spare_hung(until_ms, why)
                    } else {
                        end_hung(cx, name, process.pid, why)
                    }
                }
                Some(probe) => {
                    let status = if probe.ready {
                        Status::Ready
                    } else {
                        Status::starting(probe.detail.clone())
                    };
                    let doubted = probe.doubted.as_deref();
                    let doubted = doubted.map(|why| wrong_probe(cx, name, why));
                    // A host that is slow to come up has not failed.
                    let old = cx.now_ms.saturating_sub(process.started_at_ms) >= STABLE_MS;
                    let idle = old && probe.failing && !probe.ready;
                    let idle = idle.then(|| does_not_serve(cx, name, &probe.detail));
                    let expected = cx.state.running(OperationKind::Rotate).is_some()
                        || cx.state.upgrade_bundle_is_replaced();
                    let other = (outdated && !expected).then(|| has_others_arguments(cx, name));
                    Plan {
                        problems: doubted.into_iter().chain(idle).chain(other).collect(),
                        outdated,
                        ..Plan::only(status)
                    }
                }
                None => Plan::only(Status::starting("it has not been probed yet")),
            }
        }
        Some(process) if process.running && process.digest.is_empty() => {
            start(spec, "the running process does not match the recorded one")
        }
        Some(process) if process.running => start(spec, "its arguments have changed"),
        Some(process) => again(cx, spec, process, patience),
    }
}

/// Plans a process that this host does not run.
pub(crate) fn absent(cx: &Cx<'_>, name: ComponentName) -> Plan {
    if cx.runs(name) {
        let effect = Effect::StopProcess {
            name,
            grace_ms: GRACE_MS,
        };
        return Plan::with(Status::Absent, effect);
    }
    Plan::only(Status::Absent)
}

/// Milliseconds between the end and the next start of a process that ended `quick_exits` times
/// in a row soon after its start; up to a quarter more by `random`.
pub(crate) fn delay_ms(quick_exits: u32, random: u64) -> u64 {
    if quick_exits == 0 {
        return 0;
    }
    // 2^7 * 250 ms is already beyond the greatest delay.
    let plain = (DELAY_FIRST_MS << (quick_exits - 1).min(7)).min(DELAY_MAX_MS);
    plain + random % (plain / 4 + 1)
}

fn start(spec: ProcessSpec, why: &str) -> Plan {
    Plan::with(Status::starting(why), Effect::EnsureProcess(spec))
}

/// Whether a process keeps arguments that it should not have until its host's turn: another khad may give other ones to all hosts at
/// once. One that does not serve waits too, since that may be all of them for the same reason; its host's turn is the first.
fn awaits_turn(cx: &Cx<'_>, process: &ProcessFact, name: ComponentName) -> bool {
    let arguments = &cx.state.arguments;
    let host = cx.host.id;
    let in_turn = arguments.in_turn() == Some(host)
        && cx.state.arguments_of(host) == Some(arguments.revision);
    let mut hosts = cx.state.hosts.values();
    let others = hosts.any(|other| other.etcd.started && other.id != host);
    let known = !process.digest.is_empty() && name != ComponentName::Khavip;
    let rotating = cx.state.running(OperationKind::Rotate).is_some();
    let staged = rotating || cx.state.upgrade_bundle_is_replaced();
    known && (others || staged) && !in_turn && !cx.state.is_restarting(host, name)
}

/// How long a process is left alone from the moment at which it passes for hung.
fn respite_ms(cx: &Cx<'_>, name: ComponentName) -> u64 {
    if name != ComponentName::KubeApiserver || !is_alone(cx) {
        return 0;
    }
    let probes = cx.spec.control_plane.probes(name);
    let patience_ms = probes.liveness.map_or(0, |probe| probe.patience_ms());
    let servers = cx.state.hosts.values().filter(|host| runs_apiserver(host));
    let before = servers.filter(|host| host.id < cx.host.id).count();
    (ALONE_PATIENCES - 1 + before as u64) * patience_ms
}

fn runs_apiserver(host: &Host) -> bool {
    host.role == Role::ControlPlane
}

/// Whether there are other API servers, and this host's balancer finds none of them healthy.
fn is_alone(cx: &Cx<'_>) -> bool {
    let mut hosts = cx.state.hosts.values();
    let others = hosts.any(|host| runs_apiserver(host) && host.id != cx.host.id);
    let mut backends = cx.facts.vip.iter().flat_map(|vip| &vip.backends);
    others && !backends.any(|(host, healthy)| *healthy && *host != cx.host.name)
}

fn spare_hung(until_ms: u64, why: &str) -> Plan {
    let why = format!(
        "it is unresponsive, and its restart is delayed because no other API server is healthy: \
        {why}"
    );
    Plan {
        wake: Some(until_ms),
        ..Plan::only(Status::starting(why))
    }
}

pub(crate) fn end_hung(cx: &Cx<'_>, name: ComponentName, pid: u32, why: &str) -> Plan {
    let effect = Effect::EndHung {
        name,
        pid,
        grace_ms: HUNG_GRACE_MS,
        why: why.to_owned(),
    };
    let mut plan = Plan::with(
        Status::starting(format!("it is unresponsive and is being restarted: {why}")),
        effect,
    );
    plan.problems.push(Problem {
        code: problem::HANGS.to_owned(),
        host: cx.host.name.clone(),
        text: format!("{name} is unresponsive and is being restarted: {why}"),
        advice: format!(
            "if this recurs, check CPU, memory and disk on {0}; `khactl logs {name} --host {0}` shows its last output",
            cx.host.name
        ),
    });
    plan
}

fn wrong_probe(cx: &Cx<'_>, name: ComponentName, why: &str) -> Problem {
    Problem {
        code: problem::PROBE_DOUBTED.to_owned(),
        host: cx.host.name.clone(),
        text: format!("{name}'s liveness probe has never passed, and is ignored: {why}"),
        advice: "correct the probe in the spec, then run `khactl config apply -f cluster.yaml`"
            .to_owned(),
    }
}

fn has_others_arguments(cx: &Cx<'_>, name: ComponentName) -> Problem {
    let host = &cx.host.name;
    Problem {
        code: problem::AWAITS_TURN.to_owned(),
        host: host.clone(),
        text: format!(
            "{name} runs with the configuration from another version of khad, until the rolling update reaches \
             {host}"
        ),
        advice: "no action is needed: once all hosts run the same version of khad, they are updated one at a time"
            .to_owned(),
    }
}

fn does_not_serve(cx: &Cx<'_>, name: ComponentName, why: &str) -> Problem {
    let host = &cx.host.name;
    Problem {
        code: problem::DOES_NOT_SERVE.to_owned(),
        host: host.clone(),
        text: format!("{name} is running but not ready: {why}"),
        advice: format!("`khactl logs {name} --host {host}` shows its last output"),
    }
}

fn again(cx: &Cx<'_>, spec: ProcessSpec, process: &ProcessFact, patience: Patience) -> Plan {
    let name = spec.name;
    if process.digest != digest(&spec) {
        return start(spec, "the process that exited had different arguments");
    }
    // Without an exit its end was not seen; it is as old as its start.
    let (ended_at_ms, how) = process.exit.as_ref().map_or(
        (process.started_at_ms, "its exit was not observed"),
        |exit| (exit.at_ms, exit.how.as_str()),
    );
    let stable = ended_at_ms.saturating_sub(process.started_at_ms) >= patience.stable_ms;
    let delay_ms = if stable {
        0
    } else {
        delay_ms(process.quick_exits, spread(cx.jitter, ended_at_ms)).min(patience.delay_max_ms)
    };
    let until_ms = ended_at_ms.saturating_add(delay_ms);
    let mut plan = if cx.now_ms >= until_ms {
        start(
            spec,
            &format!("it is being restarted after it exited: {how}"),
        )
    } else {
        Plan {
            wake: Some(until_ms),
            ..Plan::only(Status::BackOff {
                until_ms,
                why: how.to_owned(),
            })
        }
    };
    if process.quick_exits >= QUICK_EXITS_LOUD {
        plan.problems.push(keeps_ending(cx, name, how));
    }
    plan
}

/// How a component last ended, if that was soon after its start and no stable run has followed.
pub fn crash_of(facts: &Facts, name: ComponentName) -> Option<CrashFact> {
    let process = facts.processes.get(&name)?;
    let exit = process.last_exit.as_ref()?;
    if process.quick_exits == 0 {
        return None;
    }
    let last_lines = facts.last_lines.get(&name).cloned().unwrap_or_default();
    Some(CrashFact {
        how: exit.how.clone(),
        ends: process.quick_exits,
        looping: process.quick_exits >= QUICK_EXITS_LOUD,
        cause: probable_cause(
            name,
            &exit.how,
            &last_lines,
            facts.strangers.get(&name).map(String::as_str),
        ),
        last_lines,
    })
}

fn keeps_ending(cx: &Cx<'_>, name: ComponentName, how: &str) -> Problem {
    let cause = crash_of(cx.facts, name).and_then(|crash| crash.cause);
    let (code, why, advice) = match cause {
        Some(cause) => (cause.code, cause.text, cause.advice),
        None => (
            problem::KEEPS_ENDING.to_owned(),
            how.to_owned(),
            format!(
                "`khactl logs {name} --host {}` shows its last output",
                cx.host.name
            ),
        ),
    };
    Problem {
        code,
        host: cx.host.name.clone(),
        text: format!(
            "{name} keeps exiting, soon after it starts or before it becomes ready: {why}"
        ),
        advice,
    }
}

/// Another number for every end, the same one for the same end.
fn spread(jitter: u64, ended_at_ms: u64) -> u64 {
    // A multiplication by an odd constant (2^64 divided by the golden ratio) mixes the low bits
    // upwards; the high half is taken.
    (jitter ^ ended_at_ms).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_stable_process_starts_again_at_once_and_a_failing_one_ever_later() {
        let delays: Vec<u64> = (0..12).map(|exits| delay_ms(exits, 0)).collect();
        assert_eq!(
            delays,
            [
                0, 250, 500, 1000, 2000, 4000, 8000, 16000, 30000, 30000, 30000, 30000
            ]
        );
    }

    proptest! {
        #[test]
        fn a_delay_is_bounded_whatever_the_count_and_the_jitter(exits: u32, random: u64) {
            prop_assert!(delay_ms(exits, random) <= DELAY_MAX_MS + DELAY_MAX_MS / 4);
            prop_assert!(delay_ms(exits, random) >= delay_ms(exits, 0));
        }
    }
}
