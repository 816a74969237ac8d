//! Makes this host's etcd drop its peer connections during a partition, so that it reconnects as soon as the partition heals.
//!
//! etcd sets no timeout on them. They would otherwise wait out TCP's retransmission back-off, which grows to two minutes.
//!
//! This belongs to the automatic action `close-dead-connection`.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use khactl_agent_state::tasks::Tasks;
use khactl_agent_state::time;
use khactl_host::tcp_timeouts::TcpTimeouts;
use khactl_model::ETCD_PEER_PORT;
use tokio::sync::watch;

/// Ten of etcd's default election timeouts.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a new connection can be without the timeout.
const INTERVAL: Duration = Duration::from_secs(3);
/// The delay after a failure, which is usually permanent.
const RETRY: Duration = Duration::from_mins(1);

/// The PID and start time of the supervised etcd, while it runs.
pub(super) type Process = Option<(u32, u64)>;

/// Starts the task, which follows the process that is sent to it.
pub(super) fn spawn(tasks: &Tasks) -> watch::Sender<Process> {
    let (sender, mut etcd) = watch::channel(None);
    let stopping = tasks.stopping();
    tasks.spawn("etcd's peer connections", async move {
        tokio::pin!(stopping);
        loop {
            let process = *etcd.borrow_and_update();
            tokio::select! {
                never = maintain(process) => match never {},
                changed = etcd.changed() => if changed.is_err() { return },
                () = &mut stopping => return,
            }
        }
    });
    sender
}

async fn maintain(process: Process) -> Infallible {
    let Some((pid, start_ticks)) = process else {
        return std::future::pending().await;
    };
    let mut reported = false;
    loop {
        let Err(error) = apply_repeatedly(pid, start_ticks).await;
        // If etcd has merely exited, this future is dropped during the pause.
        time::pause(RETRY).await;
        if !std::mem::replace(&mut reported, true) {
            tracing::info!(%error, "cannot set timeouts on etcd's peer connections; after a long partition, etcd may take two minutes to reconnect");
        }
    }
}

async fn apply_repeatedly(pid: u32, start_ticks: u64) -> io::Result<Infallible> {
    let mut timeouts = TcpTimeouts::open(pid, start_ticks, ETCD_PEER_PORT, TIMEOUT)?;
    loop {
        timeouts = timeouts.apply().await?;
        time::tick(INTERVAL).await;
    }
}
