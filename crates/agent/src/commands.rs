//! khad's one-shot actions: resetting a host while no khad runs, stopping the components at host shutdown, and re-executing itself.

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use hyper_util::rt::TokioIo;
use khactl_agent_lifecycle::reset::{self, Extras};
use khactl_agent_lifecycle::shutdown;
use khactl_agent_state::config::Config;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::time;
use khactl_errors::{chain, codes};
use khactl_host::process::Processes;
use khactl_net::{NetError, UnixSocket};
use khactl_proto::v1::EndComponentsRequest;
use khactl_proto::v1::admin_client::AdminClient;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use serde_json::json;
use tokio::net::UnixStream;
use tonic::transport::{Endpoint, Uri};

const CLEANING: &str = "clean this host";
/// RocksDB's lock on the Raft store. Every khad that runs as a member holds it, regardless of its version or socket path.
const STORE_LOCK: &str = "raft/LOCK";
/// Longer than the grace periods of all components together.
const STOP_TIMEOUT: Duration = Duration::from_secs(55);
/// How long to wait for an exiting khad to release its socket and store. The kernel closes its file descriptors one by one, which takes
/// a few milliseconds.
const RELEASE_TIMEOUT_MS: u64 = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// `khad reset`: one line of JSON, either `{"kept": […]}` or `{"refused": {…}}`.
pub(crate) async fn reset(config: Config, force: bool, extras: Extras) -> anyhow::Result<()> {
    let kept = reset::kept(&config, extras);
    let result = match clean(&config, force, extras).await {
        Ok(()) => json!({ "kept": kept }),
        Err(error) => json!({ "refused": error }),
    };
    writeln!(std::io::stdout(), "{result}").context("writing the result")
}

async fn clean(config: &Config, force: bool, extras: Extras) -> Result<(), AgentError> {
    // Lock even with `force`: the operator may be unaware of a khad that uses another socket.
    let store = lock_store(config).await?;
    reset::check_offline(config, force).await?;
    // Holding the socket prevents another khad from starting.
    std::fs::create_dir_all(&config.run_dir).map_err(|error| failed(&error))?;
    let socket = bind_when_released(config)
        .await
        .map_err(|error| match error {
            NetError::AlreadyRunning { .. } => runs_elsewhere(),
            error => failed(&error),
        })?;
    let processes = Processes::open(&config.data("state"), &config.log_dir)
        .await
        .map_err(|error| failed(&error))?;
    reset::mark(config, extras).await?;
    reset::clean(config, &processes).await?;
    drop((socket, store));
    Ok(())
}

/// Locks the Raft store, so that no khad can run as a member with this host's data. `None` if there is no store.
async fn lock_store(config: &Config) -> Result<Option<File>, AgentError> {
    let lock = match OpenOptions::new().write(true).open(config.data(STORE_LOCK)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(&error)),
    };
    let deadline_ms = time::boot_ms() + RELEASE_TIMEOUT_MS;
    loop {
        match fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(lock)),
            Err(Errno::AGAIN) if time::boot_ms() < deadline_ms => time::pause(POLL_INTERVAL).await,
            Err(Errno::AGAIN) => return Err(runs_elsewhere()),
            Err(error) => return Err(failed(&error)),
        }
    }
}

fn runs_elsewhere() -> AgentError {
    AgentError::new(
        codes::RESET_OTHER_RUN_DIR,
        CLEANING,
        "khad is running on this host with a different socket",
        "pass `--socket` with the khad.sock in khad's runDir, or stop khad first with `systemctl stop khad`",
    )
}

fn failed(error: &dyn std::error::Error) -> AgentError {
    AgentError::new(
        codes::RESET_INCOMPLETE,
        CLEANING,
        chain(error),
        "fix the error above, then run the command again",
    )
}

/// `khad end-components`. Delegates to the running khad, so that it does not restart the components and releases their Leases. Stops
/// them directly if no khad is running, or if it exits during the call.
pub(crate) async fn stop_components(config: Config) -> anyhow::Result<()> {
    std::fs::create_dir_all(&config.run_dir).context("creating the run directory")?;
    let delegated = match UnixSocket::bind(&config.socket()) {
        Ok(socket) => return stop_directly(&config, socket).await,
        Err(NetError::AlreadyRunning { .. }) => request_stop(config.socket()).await,
        Err(error) => Err(error).context("locking khad's socket"),
    };
    let Err(failure) = delegated else {
        return Ok(());
    };
    match bind_when_released(&config).await {
        Ok(socket) => stop_directly(&config, socket).await,
        Err(_) => Err(failure),
    }
}

/// Binds khad's socket, waiting briefly for an exiting khad to release it.
async fn bind_when_released(config: &Config) -> Result<UnixSocket, NetError> {
    let deadline_ms = time::boot_ms() + RELEASE_TIMEOUT_MS;
    loop {
        match UnixSocket::bind(&config.socket()) {
            Err(NetError::AlreadyRunning { .. }) if time::boot_ms() < deadline_ms => {
                time::pause(POLL_INTERVAL).await;
            }
            bound => return bound,
        }
    }
}

/// No khad starts while the socket is held.
async fn stop_directly(config: &Config, socket: UnixSocket) -> anyhow::Result<()> {
    let processes = Processes::open(&config.data("state"), &config.log_dir)
        .await
        .context("looking for running components")?;
    // Adopt the components of any cluster, since the whole host is shutting down.
    processes
        .adopt_all("")
        .await
        .context("adopting running components")?;
    let stopped = shutdown::stop_components(&processes, None).await;
    drop(socket);
    stopped?;
    Ok(())
}

async fn request_stop(socket: PathBuf) -> anyhow::Result<()> {
    let connector = tower::service_fn(move |_: Uri| {
        let path = socket.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // The URL is never resolved: the connector uses the socket path.
    let channel = Endpoint::from_static("http://khad")
        .connect_with_connector(connector)
        .await
        .context("connecting to the running khad")?;
    let request = time::within(STOP_TIMEOUT, EndComponentsRequest {});
    match AdminClient::new(channel).end_components(request).await {
        Ok(_) => Ok(()),
        Err(status) => bail!("the running khad returned an error: {}", status.message()),
    }
}

/// Re-executes khad with the same arguments and PID, so that its supervisor keeps tracking it. Returns only on failure.
pub(crate) fn re_exec() -> anyhow::Result<Infallible> {
    let binary = std::env::current_exe().context("locating the khad binary")?;
    let error = Command::new(&binary)
        .args(std::env::args_os().skip(1))
        .exec();
    Err(error).with_context(|| format!("restarting {}", binary.display()))
}
