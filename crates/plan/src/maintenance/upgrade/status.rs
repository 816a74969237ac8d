//! Describes an upgrade for `status`.

use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::state::{ClusterState, Stage, minor_of};
use khactl_model::status::{ClusterStatus, Problem, UpgradeStatus};

/// Adds the upgrade in progress, or the failure of the last one.
pub fn describe(status: &mut ClusterStatus, state: &ClusterState) {
    let (Some(upgrade), Some(to)) = (&state.upgrades.current, state.upgrade_target()) else {
        let why = &state.upgrades.last_failure;
        status.advisories.extend((!why.is_empty()).then(|| {
            let text = format!("the last upgrade was rolled back because {why}");
            Problem::new(codes::LAST_UPGRADE_ROLLED_BACK, text)
        }));
        return;
    };
    let from = &upgrade.from;
    let word = match state.running(OperationKind::Upgrade) {
        Some((id, record)) if record.paused => {
            status.problems.extend((!record.note.is_empty()).then(|| {
                let text = format!("operation {id} (upgrade) is paused: {}", record.note);
                let replace = if upgrade.goal == Stage::New && !state.upgrade_is_reversible() {
                    ", or run `khactl upgrade apply` with the bundle of another patch release"
                } else {
                    ""
                };
                let advice = format!(
                    "fix the cause, then run `khactl operation resume {id}`{replace}; see \
                     docs/operating/upgrades.md"
                );
                Problem::new(codes::OPERATION_HALTED, text)
                    .about(record.kind.as_str())
                    .with_advice(advice)
            }));
            "paused"
        }
        Some(_) if upgrade.goal == Stage::Old => "rolling-back",
        Some(_) => "running",
        None if upgrade.goal == Stage::Emulated && state.upgrade_has_reached_its_goal() => {
            let text = format!(
                "Kubernetes {} is emulating {}: the upgrade awaits finalizing",
                to.kubernetes,
                minor_of(&from.kubernetes)
            );
            status
                .advisories
                .push(Problem::new(codes::AWAITS_FINALIZE, text));
            "awaiting-finalize"
        }
        None => {
            let advice = match upgrade.goal {
                Stage::Old => "run `khactl upgrade rollback` again".to_owned(),
                _ => format!("run `khactl upgrade apply --bundle {}` again", to.bundle),
            };
            let text = format!("the upgrade to {} was interrupted", to.bundle);
            status
                .problems
                .push(Problem::new(codes::UPGRADE_INTERRUPTED, text).with_advice(advice));
            "interrupted"
        }
    };
    status.upgrade = Some(UpgradeStatus {
        from: from.clone(),
        to,
        state: word.to_owned(),
        reversible: state.upgrade_is_reversible(),
    });
}
