//! The step `vip` of a cluster whose API servers something else runs.

use khactl_model::spec::ValidSpec;
use std::time::Duration;

use super::{Journal, StepDeadline};
use crate::preflight::external::{answers_at_vip, doubt};
use crate::refused::Refused;
use crate::state::node::Node;
use crate::time;

/// Nothing announces that an API server begins to answer.
const ASK_AGAIN: Duration = Duration::from_millis(200);

/// Waits, as the step `vip`, until an API server answers at every VIP: in a migration until the people there have taken the
/// address away from whoever had it.
///
/// # Errors
/// The operation was aborted.
pub(super) async fn wait_for_vip(
    journal: &Journal<'_>,
    node: &Node,
    spec: &ValidSpec,
) -> Result<(), Refused> {
    const STEP: &str = "vip";
    journal.begin(STEP).await?;
    let mut deadline = StepDeadline::without_end(STEP);
    while let Err(missing) = answers_at_vip(node, spec).await {
        journal.refuse_aborted()?;
        deadline.still_missing(journal, &missing).await?;
        time::pause(ASK_AGAIN).await;
    }
    journal.finish(STEP).await?;
    if let Some(warning) = doubt(spec).await {
        journal.warn(STEP, &warning).await;
    }
    Ok(())
}
