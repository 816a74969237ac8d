//! Decides when a supervised process is started, restarted or stopped.
//!
//! ```text
//! never started ------------------> start
//! runs with the wanted digest ----> leave it
//! runs with another --------------> restart when it is its host's turn
//! runs and hangs -----------------> stop it, and count that as an exit
//! exited after a stable run ------> start at once
//! exited with other arguments ----> start at once, without backoff
//! n quick exits in a row ---------> wait 250 ms * 2^(n-1), at most 30 s, then start
//! ```
//!
//! khavip uses a shorter [`BackoffPolicy`], because without it the host cannot take part in the VIP. So do the controller manager and the
//! scheduler for their first consecutive SIGKILLs, which self-fencing sends whenever the host is partitioned. A hung API server is
//! stopped later if no other one is healthy, because it may only be slow, and all may lack the same resource.

use khactl_errors::codes;
use khactl_model::automation::{Kill, Kind as _};
use khactl_model::command::OperationKind;
use khactl_model::component::ComponentName;
use khactl_model::facts::{ADOPTED, FENCED, ProbeFact, ProcessFact, STABLE_MS};
use khactl_model::state::{Host, Role};
use khactl_model::status::Problem;

use crate::digest::{digest, is_urgent};
use crate::effect::{Effect, ProcessSpec};
use crate::host::component::{Plan, Status};
use crate::host::crash::crash_loop;
use crate::host::cx::Cx;

/// Short enough that a single unexpected exit is hardly noticed.
const DELAY_FIRST_MS: u64 = 250;
/// Long enough that a crash loop uses little CPU.
const DELAY_MAX_MS: u64 = 30_000;
/// The grace period for a planned stop.
pub(crate) const GRACE_MS: u64 = 20_000;

/// The grace period for a hung process. It cannot handle SIGTERM, but one that is only very slow can.
const HUNG_GRACE_MS: u64 = 1_000;

/// How many liveness timeouts an API server may hang while no other one is healthy. An overload that stalls all of them for seconds
/// passes by itself. Restarting all at once would cause another, so each host waits one timeout longer than the previous one.
const ALONE_LIVENESS_TIMEOUTS: u64 = 3;

/// Exits that fencing may have caused: SIGKILL, or an exit that khad could not observe.
const FENCING_EXITS: [&str; 3] = ["signal 9", ADOPTED, FENCED];

/// From this many consecutive quick exits on, the default backoff applies to those too.
const FENCING_EXITS_MAX: u32 = 5;

/// How long a process must run for its exit not to count as a failed start, and the maximum restart delay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BackoffPolicy {
    pub(crate) stable_ms: u64,
    pub(crate) delay_max_ms: u64,
}

impl BackoffPolicy {
    /// For components that start slowly: the delay depends only on the number of quick exits.
    const DEFAULT: Self = Self {
        stable_ms: u64::MAX,
        delay_max_ms: u64::MAX,
    };
    /// For a process that starts within milliseconds: a run of one second was a successful start, however it exited.
    pub(crate) const SHORT: Self = Self {
        stable_ms: 1_000,
        delay_max_ms: 1_000,
    };
}

/// Keeps a process running. While it runs as specified, its latest probe decides whether it is ready.
pub(crate) fn keep(cx: &Cx<'_>, spec: ProcessSpec) -> Plan {
    keep_with(cx, spec, BackoffPolicy::DEFAULT)
}

/// Like `keep`, for a process that khavip kills when it loses contact with a majority. A SIGKILL then indicates no fault of the process
/// unless it recurs, as with the OOM killer.
pub(crate) fn keep_fenced(cx: &Cx<'_>, spec: ProcessSpec) -> Plan {
    // A stopped process answers neither probes nor SIGTERM. khavip resumes or kills it within its `renewDeadline`.
    let vip = cx.facts.vip.as_ref();
    if cx.runs(spec.name) && vip.is_some_and(|vip| vip.stopped_components.contains(&spec.name)) {
        return Plan::only(Status::starting(
            "it is paused, because this host lost contact with a majority",
        ));
    }
    let killed = cx.process(spec.name).is_some_and(|process| {
        let exit = process.exit.as_ref();
        process.quick_exits < FENCING_EXITS_MAX
            && exit.is_some_and(|exit| FENCING_EXITS.contains(&exit.how.as_str()))
    });
    let backoff = if killed {
        BackoffPolicy::SHORT
    } else {
        BackoffPolicy::DEFAULT
    };
    keep_with(cx, spec, backoff)
}

/// Like `keep`, with an explicit backoff policy.
pub(crate) fn keep_with(cx: &Cx<'_>, mut spec: ProcessSpec, backoff: BackoffPolicy) -> Plan {
    let name = spec.name;
    for (key, value) in cx.spec.control_plane.extra_env(name).into_iter().flatten() {
        spec.env.retain(|(known, _)| known != key);
        spec.env.push((key.clone(), value.clone()));
    }
    let files = crate::spec::spec_files::fingerprint(cx.spec, name);
    spec.env
        .extend(files.map(|digest| ("KHACTL_FILES".to_owned(), digest)));
    // A restart changes the digest, so it happens exactly once, whenever khad crashes.
    if let Some(operation) = cx.host.restarts.get(&name) {
        spec.env
            .push(("KHACTL_RESTART".to_owned(), operation.to_string()));
    }
    let replaced = ca_replaced_at_ms(cx, name);
    spec.env
        .extend(replaced.map(|at_ms| ("KHACTL_CA_REPLACED".to_owned(), at_ms.to_string())));
    let wanted = digest(&spec);
    let may_wait = |process: &ProcessFact| {
        !is_urgent(&process.digest, &wanted) && awaits_turn(cx, process, name)
    };
    let mut plan = match cx.process(name) {
        None => start(spec, "it is starting for the first time"),
        Some(process) if process.running && (process.digest == wanted || may_wait(process)) => {
            let outdated = process.digest != wanted;
            match cx.probe(name) {
                Some(ProbeFact {
                    hung: Some(why),
                    hung_since_ms,
                    ..
                }) => {
                    let until_ms = hung_since_ms + hung_delay_ms(cx, name);
                    if cx.now_ms < until_ms {
                        delay_hung_restart(until_ms, why)
                    } else {
                        stop_hung(cx, name, process.pid, why)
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
                    let other = (outdated && !expected).then(|| outdated_arguments(cx, name));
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
        Some(process) => restart_after_exit(cx, spec, process, backoff),
    };
    // Exits with other arguments say nothing about the process that is about to start.
    if cx
        .process(name)
        .is_some_and(|process| process.digest == wanted)
    {
        plan.problems.extend(crash_loop(cx, name));
    }
    plan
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

/// The restart delay after `quick_exits` consecutive exits soon after the start. `random` adds up to a quarter.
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

/// When an expired CA that the component reads was last replaced.
fn ca_replaced_at_ms(cx: &Cx<'_>, name: ComponentName) -> Option<i64> {
    let reads = !matches!(name, ComponentName::Etcd | ComponentName::Khavip);
    cx.state.keys.replaced_at_ms.filter(|_| reads)
}

/// Whether a process keeps outdated arguments until its host's turn. Another khad version may change them on all hosts at once. An
/// unready process waits too, because all hosts may be unready for the same reason; its host goes first.
fn awaits_turn(cx: &Cx<'_>, process: &ProcessFact, name: ComponentName) -> bool {
    // A process with an expired CA serves nobody, and turns may be waiting for the API.
    let age_s = i64::try_from(cx.now_ms.saturating_sub(process.started_at_ms) / 1000).unwrap_or(0);
    let lifetime = cx.wall_s - age_s..=cx.wall_s;
    if ca_replaced_at_ms(cx, name).is_some_and(|at_ms| lifetime.contains(&(at_ms / 1000))) {
        return false;
    }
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

/// How long to wait before stopping a process that was found hung.
fn hung_delay_ms(cx: &Cx<'_>, name: ComponentName) -> u64 {
    if name != ComponentName::KubeApiserver || another_api_server_is_healthy(cx) {
        return 0;
    }
    let probes = cx.spec.control_plane.probes(name);
    let timeout_ms = probes.liveness.map_or(0, |probe| probe.failure_window_ms());
    let servers = cx.state.hosts.values().filter(|host| runs_apiserver(host));
    let before = servers.filter(|host| host.id < cx.host.id).count();
    (ALONE_LIVENESS_TIMEOUTS - 1 + before as u64) * timeout_ms
}

fn runs_apiserver(host: &Host) -> bool {
    host.role == Role::ControlPlane
}

/// According to this host's balancer.
pub(super) fn another_api_server_is_healthy(cx: &Cx<'_>) -> bool {
    let mut backends = cx.facts.vip.iter().flat_map(|vip| &vip.backends);
    backends.any(|(host, healthy)| *healthy && *host != cx.host.name)
}

fn delay_hung_restart(until_ms: u64, why: &str) -> Plan {
    let why = format!(
        "it is unresponsive, and its restart is delayed because no other API server is healthy: \
        {why}"
    );
    Plan {
        wake: Some(until_ms),
        ..Plan::only(Status::starting(why))
    }
}

pub(crate) fn stop_hung(cx: &Cx<'_>, name: ComponentName, pid: u32, why: &str) -> Plan {
    // A new process would reject the same certificates.
    let is_exempt = cx.facts.has_wrong_clock;
    let permit = (!is_exempt)
        .then(|| Kill::RestartHung.ask(cx.gate, name.as_str(), why))
        .flatten();
    let next = if permit.is_some() {
        "is being restarted"
    } else if is_exempt {
        "is not restarted while this host's clock is wrong"
    } else {
        "is not restarted while the automation is paused"
    };
    let mut plan = Plan::only(Status::starting(format!(
        "it is unresponsive and {next}: {why}"
    )));
    plan.effects.extend(permit.map(|permit| Effect::StopHung {
        name,
        pid,
        grace_ms: HUNG_GRACE_MS,
        permit,
    }));
    let text = format!("{name} is unresponsive and {next}: {why}");
    plan.problems.push(
        Problem::new(codes::COMPONENT_HUNG, text)
            .on(&cx.host.name)
            .about(name),
    );
    plan
}

fn wrong_probe(cx: &Cx<'_>, name: ComponentName, why: &str) -> Problem {
    let text = format!("{name}'s liveness probe has never passed, and is ignored: {why}");
    Problem::new(codes::PROBE_NEVER_PASSED, text)
        .on(&cx.host.name)
        .about(name)
}

fn outdated_arguments(cx: &Cx<'_>, name: ComponentName) -> Problem {
    let host = &cx.host.name;
    let text = format!(
        "{name} runs with the configuration from another version of khad, until the rolling update \
         reaches {host}"
    );
    Problem::new(codes::RESTART_PENDING, text)
        .on(host)
        .about(name)
}

fn does_not_serve(cx: &Cx<'_>, name: ComponentName, why: &str) -> Problem {
    let host = &cx.host.name;
    let text = format!("{name} is running but not ready: {why}");
    Problem::new(codes::COMPONENT_NOT_READY, text)
        .on(host)
        .about(name)
}

fn restart_after_exit(
    cx: &Cx<'_>,
    spec: ProcessSpec,
    process: &ProcessFact,
    backoff: BackoffPolicy,
) -> Plan {
    if process.digest != digest(&spec) {
        return start(spec, "the process that exited had different arguments");
    }
    // If the exit was not observed, use the start time.
    let (exited_at_ms, how) = process.exit.as_ref().map_or(
        (process.started_at_ms, "its exit was not observed"),
        |exit| (exit.at_ms, exit.how.as_str()),
    );
    let stable = exited_at_ms.saturating_sub(process.started_at_ms) >= backoff.stable_ms;
    let delay_ms = if stable {
        0
    } else {
        delay_ms(process.quick_exits, spread(cx.jitter, exited_at_ms)).min(backoff.delay_max_ms)
    };
    let until_ms = exited_at_ms.saturating_add(delay_ms);
    if cx.now_ms >= until_ms {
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
    }
}

/// A pseudo-random number that differs between exits, and stays the same when one exit is planned again.
fn spread(jitter: u64, exited_at_ms: u64) -> u64 {
    // A multiplication by an odd constant (2^64 divided by the golden ratio) mixes the low bits
    // upwards; the high half is taken.
    (jitter ^ exited_at_ms).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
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
