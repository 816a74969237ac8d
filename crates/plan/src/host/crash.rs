//! Describes a component's unexpected exits, and decides when they are a problem.

use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::facts::{
    CauseFact, CrashFact, Facts, NOT_STARTED, SIGNAL, UNOBSERVED, UnexpectedExits,
};
use khactl_model::status::Problem;
use khactl_model::status::diagnosis::{OOM_KILLED, OOM_NEARBY};

use crate::host::cause::probable_cause;
use crate::host::cx::Cx;
use crate::redact::without_quote;

/// This many consecutive quick exits are reported as a crash loop.
const CRASH_LOOP_EXITS: u32 = 3;
/// A kill comes from outside, so it takes more of them to expect another, as from the OOM killer.
const RECURRING_KILLS: u32 = 6;

/// A component's last exit, if that was soon after its start and no stable run has followed.
pub fn crash_of(facts: &Facts, name: ComponentName) -> Option<CrashFact> {
    let process = facts.processes.get(&name)?;
    let exit = process.last_exit.as_ref()?;
    if process.quick_exits == 0 {
        return None;
    }
    // If the process never ran, the log is that of an earlier one.
    let ran = !exit.how.starts_with(NOT_STARTED);
    let last_lines = facts.last_lines.get(&name).filter(|_| ran);
    let last_lines = last_lines.cloned().unwrap_or_default();
    let port_owner = facts.strangers.get(&name).map(String::as_str);
    let victim = [
        (OOM_KILLED, "the kernel's OOM killer ended it"),
        (OOM_NEARBY, "the kernel's OOM killer probably ended it"),
    ];
    let mut victim = victim.into_iter();
    let oom = victim.find(|(suffix, _)| process.unexpected_exits.last.ends_with(suffix));
    let killed = oom.map(|(_, text)| CauseFact {
        code: codes::CRASH_OUT_OF_MEMORY.to_owned(),
        text: text.to_owned(),
        advice: "add memory to the host, or move other workloads off it; `journalctl -k` has the kernel's report".to_owned(),
    });
    Some(CrashFact {
        how: exit.how.clone(),
        ends: process.quick_exits,
        looping: process.quick_exits >= CRASH_LOOP_EXITS,
        cause: killed.or_else(|| probable_cause(name, &exit.how, &last_lines, port_owner)),
        last_lines,
    })
}

/// A component's unexpected exits. A Lease is usually lost after a long run, when no [`CrashFact`] gives the cause.
pub fn exits_of(facts: &Facts, name: ComponentName) -> UnexpectedExits {
    let Some(process) = facts.processes.get(&name) else {
        return UnexpectedExits::default();
    };
    let mut exits = process.unexpected_exits.clone();
    if process.quick_exits == 0
        && let Some(lines) = facts.last_lines.get(&name)
        && let Some(cause) = probable_cause(name, &exits.last, lines, None)
        && cause.code == codes::CRASH_LEASE_LOST
    {
        exits.last = format!("{}: {}", exits.last, without_quote(&cause.text));
    }
    exits
}

/// The problem of a component that is in a crash loop.
pub(super) fn crash_loop(cx: &Cx<'_>, name: ComponentName) -> Option<Problem> {
    let crash = crash_of(cx.facts, name).filter(|crash| crash.looping)?;
    if cx.runs(name) && !may_recur(cx, name, &crash) {
        return None;
    }
    let host = &cx.host.name;
    let exiting = |why: &str| {
        let why = without_quote(why);
        format!("{name} keeps exiting, soon after it starts or before it becomes ready: {why}")
    };
    let cause = crash.cause.as_ref();
    let code = cause.map_or(codes::CRASH_LOOP, |cause| cause.code.as_str());
    let problem = match cause {
        _ if crash.how.starts_with(NOT_STARTED) => {
            let advice =
                format!("fix this error on {host}; khad keeps trying to start the component");
            Problem::new(code, format!("{name} {}", crash.how)).with_advice(advice)
        }
        Some(cause) => Problem::new(code, exiting(&cause.text)),
        None => Problem::new(code, exiting(&crash.how)),
    };
    Some(problem.on(host).about(name))
}

/// Whether the running process has yet to get further than the last one. If that one was ready too, only a stable run or other arguments
/// show a recovery; both reset the count of exits.
fn may_recur(cx: &Cx<'_>, name: ComponentName, crash: &CrashFact) -> bool {
    let killed = crash.how.starts_with(SIGNAL) || crash.how.starts_with(UNOBSERVED);
    let ready = cx.probe(name).is_some_and(|probe| probe.ready);
    name != ComponentName::Khavip
        && !crash.how.starts_with(NOT_STARTED)
        && (!killed || crash.ends >= RECURRING_KILLS)
        && (!ready || cx.facts.exited_after_ready.contains(&name))
}
