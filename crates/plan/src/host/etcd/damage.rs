//! Evidence that this host's etcd data is damaged. A slow or partitioned member gives none: it neither loses files nor crashes.

use khactl_errors::{Phrase, Quoted, codes};
use khactl_model::component::ComponentName;
use khactl_model::facts::Facts;
use khactl_model::state::{OUTVOTED, Part, SET_ASIDE};
use khactl_model::status::Problem;

use crate::effect::{Content, Effect};
use crate::host::component::{Plan, Status, hold};
use crate::host::cx::Cx;

/// A revision, the compacted revision, and the hash of the keys in between.
pub type Hash = (i64, i64, u32);

/// The file in etcd's `member` directory that keeps a rolled-back member from starting.
pub const ROLLED_BACK: &str = "khactl-rolled-back";

/// One more than a rollout needs for its rollback, so that bad arguments are never taken for damage.
const EXITS: u32 = 3;
/// Every run of etcd logs one of these before it opens its data.
const RUN_BEGINS: [&str; 2] = ["\"Running: \"", "etcd Version:"];
/// The leader's heartbeat named an entry that the member had acknowledged and no longer has.
const LOST_ENTRIES: &str = "Was the raft log corrupted, truncated, or lost";
/// The startup check fails if any one peer has another hash, so this does not say which member is corrupt.
const MISMATCH: &str = "data inconsistency";
/// The warning before that, with the member's own hash.
const OTHER_HASH: &str = "found different hash values from remote peer";
/// An outvoted member's data is about to be set aside.
const STOP_GRACE_MS: u64 = 2_000;
/// Messages of a member that exits because of its data or its membership.
const DATA_FAULTS: [&str; 8] = [
    "crc mismatch",
    "\"error\":\"wal: ",
    "\"error\":\"snap: ",
    "failed to read WAL",
    "invalid database",
    MISMATCH,
    "has already been bootstrapped",
    "permanently removed from the cluster",
];
/// Faults of the host, which new data would not fix.
const HOST_FAULTS: [&str; 8] = [
    "no space left on device",
    "disk quota exceeded",
    "read-only file system",
    "permission denied",
    "out of memory",
    "cannot allocate memory",
    "too many open files",
    "address already in use",
];
const QUOTED_CHARS_MAX: usize = 300;

/// The line of the last run in etcd's log that blames the data. A panic counts, because damaged pages cause many kinds. One that
/// is etcd's own fault strikes every member, and then no majority is left to repair from.
pub fn blames_data(log: &[String]) -> Option<String> {
    let begins = |line: &String| RUN_BEGINS.iter().any(|words| line.contains(words));
    let run = &log[log.iter().rposition(begins).unwrap_or(0)..];
    let has = |line: &str, any: &[&str]| any.iter().any(|words| line.contains(words));
    if run.iter().any(|line| blames_host(line)) {
        return None;
    }
    let crash = |line: &&String| line.starts_with("panic: ") || line.starts_with("fatal error: ");
    let fault = |line: &&String| has(line, &DATA_FAULTS);
    let line = run.iter().find(crash).or_else(|| run.iter().rfind(fault))?;
    let hashes = run.iter().rfind(|line| line.contains(OTHER_HASH));
    if let Some(hashes) = hashes.filter(|_| line.contains(MISMATCH)) {
        return Some(hashes.clone());
    }
    let quoted = line.split(",\"stacktrace\"").next().unwrap_or(line);
    Some(quoted.chars().take(QUOTED_CHARS_MAX).collect())
}

/// Whether a line of etcd's log names a fault of the host, which says nothing about the data.
pub fn blames_host(line: &str) -> bool {
    HOST_FAULTS.iter().any(|words| line.contains(words))
}

/// Whether a text quotes the failure of etcd's startup check.
pub(crate) fn is_mismatch(text: &str) -> bool {
    text.contains(MISMATCH) || text.contains(OTHER_HASH)
}

/// The member's own hash, if its last run failed the startup check.
pub fn startup_hash(facts: &Facts) -> Option<Hash> {
    let line = facts
        .etcd_damage
        .as_deref()
        .filter(|line| is_mismatch(line))?;
    let fields: serde_json::Value = serde_json::from_str(&line[line.find('{')?..]).ok()?;
    let field = |name: &str| fields[format!("local-member-{name}")].as_i64();
    let hash = u32::try_from(field("hash")?).ok()?;
    Some((field("revision")?, field("compact-revision")?, hash))
}

/// Adds the evidence to etcd's plan. A rolled-back member is not started again, because under a new leader it would vote.
pub(super) fn consider(cx: &Cx<'_>, mut plan: Plan) -> Plan {
    let repair = cx.state.repair_of(&cx.host.name, Part::Etcd);
    if repair
        .is_some_and(|repair| repair.params.contains_key(OUTVOTED) && !repair.step_began(SET_ASIDE))
    {
        return stop_outvoted(cx);
    }
    let process = cx.process(ComponentName::Etcd);
    let exited = process.filter(|process| !process.running && cx.facts.etcd_data);
    let evidence = exited.and(cx.facts.etcd_damage.as_deref());
    let marker = format!("{}/member/{ROLLED_BACK}", cx.paths.etcd_data());
    if cx.facts.etcd_rolled_back || evidence.is_some_and(|line| line.contains(LOST_ENTRIES)) {
        let why = "its data was rolled back to an older copy";
        plan = hold(cx, ComponentName::Etcd.as_str(), plan, why.to_owned());
        let cause = format!("{why}, and it is not started while {marker} exists");
        plan.problems.push(damaged(cx, &cause));
        if !cx.facts.etcd_rolled_back {
            plan.effects.push(Effect::WriteFile {
                path: marker,
                mode: 0o600,
                owner: ComponentName::Etcd.user(),
                content: Content::Text(String::new()),
            });
        }
    } else if let Some(line) = evidence.filter(|_| exited.is_some_and(|p| p.quick_exits >= EXITS)) {
        plan.problems.push(if is_mismatch(line) {
            mismatch(cx)
        } else {
            damaged(cx, &Quoted::new(Phrase::DataDamaged, line).to_string())
        });
    }
    plan
}

fn stop_outvoted(cx: &Cx<'_>) -> Plan {
    let (name, grace_ms) = (ComponentName::Etcd, STOP_GRACE_MS);
    let mut plan = Plan::only(Status::waiting(
        "its data differs from that of the majority",
    ));
    plan.effects.extend(
        cx.runs(name)
            .then_some(Effect::StopProcess { name, grace_ms }),
    );
    plan
}

/// It has a code of its own, because this member's data may be the intact copy.
fn mismatch(cx: &Cx<'_>) -> Problem {
    let text = "etcd does not start, because its data differs from that of another member; either \
        one may be corrupt";
    Problem::new(codes::ETCD_MISMATCH, text).on(&cx.host.name)
}

fn damaged(cx: &Cx<'_>, cause: &str) -> Problem {
    let text = format!("the etcd member is damaged: {cause}");
    Problem::new(codes::ETCD_DAMAGED, text).on(&cx.host.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: &str = r#"{"level":"info","msg":"Running: ","args":["etcd"]}"#;

    fn blamed(lines: &[&str]) -> Option<String> {
        blames_data(&lines.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn crashes_on_damaged_files_are_evidence() {
        for line in [
            "panic: assertion failed: Page expected to be: 45, but self identifies as 0",
            "panic: cannot use none as id",
            "fatal error: fault",
            r#"{"level":"fatal","msg":"discovery failed","error":"walpb: crc mismatch""#,
            r#"{"level":"warn","error":"the member has been permanently removed from the cluster"}"#,
        ] {
            assert_eq!(blamed(&[BEGIN, line, "goroutine 1"]).as_deref(), Some(line));
        }
    }

    #[test]
    fn faults_of_the_host_and_earlier_runs_are_none() {
        let panic = "panic: failed to open database";
        let full = r#"{"level":"panic","error":"write db: no space left on device"}"#;
        let slow = r#"{"level":"warn","msg":"slow fdatasync"}"#;
        assert_eq!(blamed(&[BEGIN, full, panic]), None);
        assert_eq!(blamed(&[BEGIN, panic, BEGIN, slow]), None);
        assert_eq!(
            blamed(&[BEGIN, "fatal error: runtime: out of memory"]),
            None
        );
        assert!(blamed(&[BEGIN, full, BEGIN, panic]).is_some());
    }
}
