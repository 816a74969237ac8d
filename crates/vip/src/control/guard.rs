//! Ensures that a process that other hosts may consider dead is either killed or fenced before the balancer serves it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use khactl_sys::clock::boottime;
use tokio::time::sleep;

use super::{State, note};
use crate::config::WantedLease;
use crate::error::VipError;
use crate::fence::{FencedProcess, ProcessId};
use crate::problem::Problem;

/// The timeout for the lease thread to start fencing, which normally takes microseconds.
const GUARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether every process that an earlier fence may have armed is now dead or fenced. `fence_configured` means that the current fence
/// was given the full process list. Without a lease thread, all listed processes are killed once, because any process listed at startup
/// or when the thread exited may have been armed.
pub(super) async fn is_guarded(
    state: &mut State,
    wanted: Option<&WantedLease>,
    fence_configured: bool,
) -> bool {
    let Some(wanted) = wanted else { return true };
    if state.instance.is_none() {
        if !state.disarmed {
            match kill_unguarded(&wanted.fenced) {
                Ok(()) => state.disarmed = true,
                Err(error) => note(&mut state.problems, &error),
            }
        }
        return state.disarmed;
    }
    state.disarmed = false;
    let deadline = boottime() + GUARD_TIMEOUT;
    while !state.is_guarding() {
        if !fence_configured {
            return false;
        }
        if boottime() >= deadline {
            let problem = "the lease thread did not enable self-fencing in time";
            tracing::warn!(problem, "khavip is degraded");
            state.problems.push(Problem::other(problem));
            return false;
        }
        sleep(Duration::from_millis(2)).await;
    }
    true
}

fn kill_unguarded(processes: &BTreeMap<ProcessId, String>) -> Result<(), VipError> {
    for (id, component) in processes {
        let failed = |cause| VipError::Fence {
            component: component.clone(),
            pid: id.pid,
            cause,
        };
        let Some(process) = FencedProcess::open(*id).map_err(failed)? else {
            continue;
        };
        if !process.kill() {
            return Err(failed(io::ErrorKind::PermissionDenied.into()));
        }
        tracing::warn!(
            component,
            pid = id.pid,
            "killed the component: it must not run without self-fencing"
        );
    }
    Ok(())
}
