//! Sends the leader's heartbeats.
//!
//! openraft ticks twenty times a second even when idle, which was most of an idle leader's CPU time. A leader needs the tick only for
//! heartbeats, so this task disables the tick on the leader and triggers them itself. Elections need the tick, so it is enabled again
//! when the member loses leadership or the task stops.

use std::sync::Weak;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::state_machine::StateMachine;
use crate::types::Types;

type Openraft = openraft::Raft<Types, StateMachine>;

/// Sends heartbeats while this member is the leader. Returns when Raft stops. It sends none while `silence` has another owner.
pub(crate) async fn send(raft: Openraft, every: Duration, silence: Weak<()>) {
    let guard = TickGuard(raft);
    // These metrics change only with the role, the vote or the membership.
    let mut role = guard.0.server_metrics();
    loop {
        let leads = role.borrow_watched().state == ServerState::Leader;
        guard.0.runtime_config().tick(!leads);
        if leads && silence.strong_count() <= 1 && guard.0.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(every), if leads => {}
        }
    }
}

/// Enables openraft's tick again when dropped.
struct TickGuard(Openraft);

impl Drop for TickGuard {
    fn drop(&mut self) {
        self.0.runtime_config().tick(true);
    }
}
