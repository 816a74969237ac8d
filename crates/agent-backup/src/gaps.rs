//! Reports each gap in a target's backups once.

use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_model::event::{self, Event};

pub(super) fn gap_message(target: &str, after: i64) -> String {
    format!("the backups in target {target} have a gap after revision {after}")
}

pub(super) fn is_reported(member: &Member, message: &str) -> bool {
    let history = member.monitoring.events.borrow();
    history.iter().any(|known| known.message == message)
}

/// Records an event, once for each gap.
pub(super) fn report_gap(member: &Member, target: &str, after: i64, cause: &str) {
    let message = gap_message(target, after);
    if is_reported(member, &message) {
        return;
    }
    tracing::warn!(cause, "{message}");
    let host = &member.cluster.record.host_name;
    member.monitoring.record(Event {
        cause: cause.to_owned(),
        ..Event::new(time::wall_ms(), host, event::BACKUP_GAP, message)
    });
}
