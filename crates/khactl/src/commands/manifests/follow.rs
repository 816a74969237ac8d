//! Waits for the leader to carry out a stored change, and reports the result.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_errors::codes;
use khactl_kube::manifest::SkippedHook;
use khactl_model::manifests::{ObjectState, SetStatus};
use khactl_proto::v1::{ChangeManifestsResponse, PreviewManifestsRequest};
use serde::Serialize;
use serde_json::json;

use super::{conclude, list, preview, render};
use crate::cli::ManifestsOptions;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, warn};
use crate::timespan;

const POLL: Duration = Duration::from_millis(250);
/// A failure of an unchanged set may predate its fix: the leader retries within this time.
const RETRIED_WITHIN: Duration = Duration::from_secs(17);
/// The leader notices within this time that a set is blocked.
const CHECKED_WITHIN: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct Outcome<'a> {
    changed: bool,
    #[serde(flatten)]
    set: &'a SetStatus,
    skipped_hooks: &'a [SkippedHook],
}

/// Keeps waiting across a leader change. `change` describes what was stored.
pub(super) async fn run(
    agent: &Agent,
    context: &str,
    change: &PreviewManifestsRequest,
    stored: ChangeManifestsResponse,
    skipped_hooks: &[SkippedHook],
    options: &ManifestsOptions,
    output: Output,
) -> Result<(), Failure> {
    let ChangeManifestsResponse { revision, changed } = stored;
    let name = change.name.as_str();
    let mut set = bare(name, revision, "pending");
    let wait = async {
        let (mut waited, mut unblocked) = (Duration::ZERO, false);
        loop {
            match list(agent, name).await.map(|mut sets| sets.pop()) {
                Ok(Some(seen)) if seen.revision >= revision => set = seen,
                Err(failure) if failure.code == codes::SET_NOT_FOUND => {
                    set = bare(name, revision, "deleted");
                }
                _ => {}
            }
            // The blocker of an unchanged set may have been fixed since the leader's last try.
            if !changed && !unblocked && !set.blocked.is_empty() {
                unblocked = preview::is_blocked(agent, change.clone()).await == Some(false);
            }
            if unblocked && !set.blocked.is_empty() {
                set = bare(name, revision, "pending");
            }
            if is_decided(&set, changed, waited) {
                return;
            }
            tokio::time::sleep(POLL).await;
            waited += POLL;
        }
    };
    if options.no_wait {
        let _ = tokio::time::timeout(CHECKED_WITHIN, wait).await;
        if let Some(blocker) = blocker(context, &set) {
            warn(&format!("{}; {}", blocker.cause, blocker.advice));
        }
        let shown = json!({
            "name": name, "revision": revision, "changed": changed,
            "paused": set.paused, "blocked": set.blocked, "skipped_hooks": skipped_hooks,
        });
        let text = format!(
            "{name}: revision {revision} is stored; `khactl manifests list {name}` shows its progress"
        );
        return output.show(&shown, || render::with_hooks(skipped_hooks, text));
    }
    let late = tokio::time::timeout(options.timeout, wait).await.is_err();
    let verdict = blocker(context, &set)
        .or_else(|| rejected(context, &set))
        .or_else(|| late.then(|| timed_out(context, &set, options.timeout)));
    let outcome = Outcome {
        changed,
        set: &set,
        skipped_hooks,
    };
    let printed = output.show(&outcome, || {
        render::with_hooks(skipped_hooks, render::set(&set, verdict.as_ref()))
    });
    conclude(printed, verdict)
}

fn bare(name: &str, revision: u64, state: &str) -> SetStatus {
    SetStatus {
        name: name.to_owned(),
        revision,
        state: state.to_owned(),
        bytes: 0,
        desired: 0,
        applied: 0,
        objects: Vec::new(),
        paused: false,
        blocked: String::new(),
    }
}

fn is_decided(set: &SetStatus, changed: bool, waited: Duration) -> bool {
    match set.state.as_str() {
        _ if set.paused || !set.blocked.is_empty() => true,
        // Objects that depend on a failed one may stay pending, so a failure ends the wait too.
        "failed" => changed || waited >= RETRIED_WITHIN,
        state => matches!(state, "applied" | "deleted"),
    }
}

fn blocker(context: &str, set: &SetStatus) -> Option<Failure> {
    let name = &set.name;
    if set.paused {
        return Some(Failure::new(
            codes::SET_PAUSED,
            context,
            format!("the set {name} is paused, so the change is only stored"),
            format!("run `khactl manifests resume {name}` for it to take effect"),
        ));
    }
    let advice = format!(
        "the set is stored, and the leader keeps trying; see `khactl manifests list {name}`"
    );
    (!set.blocked.is_empty())
        .then(|| Failure::new(codes::SET_BLOCKED, context, &set.blocked, advice))
}

fn rejected(context: &str, set: &SetStatus) -> Option<Failure> {
    let failed = set
        .objects
        .iter()
        .filter(|object| object.state == ObjectState::Failed);
    let fixes: BTreeSet<_> = failed
        .clone()
        .map(|object| object.advice.as_str())
        .collect();
    let advice: Vec<_> = fixes
        .into_iter()
        .chain(["the set is stored, and the leader keeps trying"])
        .collect();
    let failed: Vec<_> = failed
        .map(|object| format!("{}: {}", object.object, object.detail))
        .collect();
    let (cause, advice) = (failed.join("\n"), advice.join("\n"));
    (!failed.is_empty()).then(|| Failure::new(codes::MANIFESTS_REJECTED, context, cause, advice))
}

fn timed_out(context: &str, set: &SetStatus, timeout: Duration) -> Failure {
    let SetStatus { name, state, .. } = set;
    let cause = format!(
        "the set {name} is still {state} after {}",
        timespan::show(timeout)
    );
    let advice =
        format!("the leader keeps trying; see `khactl manifests list {name}` and `khactl status`");
    Failure::new(codes::MANIFESTS_TIMED_OUT, context, cause, advice).timed_out()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocker_ends_the_wait_at_once_but_an_old_failure_does_not() {
        let mut set = bare("app", 1, "failed");
        assert!(!is_decided(&set, false, Duration::ZERO));
        assert!(is_decided(&set, false, RETRIED_WITHIN));
        set.blocked.push_str("the namespace app does not exist");
        assert!(is_decided(&set, false, Duration::ZERO));
    }

    #[test]
    fn the_table_does_not_repeat_the_error() {
        let object = json!({
            "api_version": "v1", "kind": "Pod", "namespace": "", "effective_namespace": "default",
            "name": "web", "state": "failed", "detail": "field is immutable",
        });
        let mut set = bare("app", 1, "failed");
        set.objects.push(serde_json::from_value(object).unwrap());
        let table = render::set(&set, rejected("apply", &set).as_ref());
        assert!(
            table.contains("default") && !table.contains("immutable"),
            "{table}"
        );
        assert!(render::set(&set, None).contains("immutable"));
    }
}
