//! What khad does at once instead of running: cleaning a host on which no khad runs, ending the components of a host that
//! goes down, and beginning anew in its own place.

use std::convert::Infallible;
use std::fs::{File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::config::Config;
use crate::error::AgentError;
use crate::lifecycle::{reset, shutdown};
use crate::net::{NetError, UnixSocket};
use crate::time;
use anyhow::{Context, bail};
use hyper_util::rt::TokioIo;
use khactl_host::process::Processes;
use khactl_proto::v1::EndComponentsRequest;
use khactl_proto::v1::admin_client::AdminClient;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use serde_json::json;
use tokio::net::UnixStream;
use tonic::transport::{Endpoint, Uri};

const CLEANING: &str = "clean this host";
/// RocksDB's own lock on the store of consensus: every khad that is a member holds it, of whatever version and wherever
/// its socket is.
const STORE_LOCK: &str = "raft/LOCK";
/// Longer than the graces of all of them.
const END_DEADLINE: Duration = Duration::from_secs(55);
/// A khad that has just ended has its socket and its store for some milliseconds more: the kernel closes what it had one
/// by one.
const GONE_MS: u64 = 2_000;
/// Between two looks whether it is gone.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// `khad reset`: one line of JSON, either `{"kept": […]}` or `{"refused": {…}}`.
pub(crate) async fn reset(config: Config, force: bool, logs: bool) -> anyhow::Result<()> {
    let kept = reset::kept(&config, logs);
    let told = match clean(&config, force, logs).await {
        Ok(()) => json!({ "kept": kept }),
        Err(refused) => json!({ "refused": {
            "code": refused.code,
            "doing": refused.doing,
            "wrong": refused.wrong,
            "advice": refused.advice,
        } }),
    };
    writeln!(std::io::stdout(), "{told}").context("writing the result")
}

async fn clean(config: &Config, force: bool, logs: bool) -> Result<(), AgentError> {
    // Whoever forces it may not know of a khad that runs elsewhere.
    let store = hold_store(config).await?;
    reset::judge_offline(config, force).await?;
    // No khad starts beside this.
    std::fs::create_dir_all(&config.run_dir).map_err(|error| failed(&error))?;
    let socket = socket_left(config).await.map_err(|error| match error {
        NetError::AlreadyRunning { .. } => runs_elsewhere(),
        error => failed(&error),
    })?;
    let processes = Processes::open(&config.data("state"), &config.log_dir)
        .await
        .map_err(|error| failed(&error))?;
    reset::mark(config, logs).await?;
    reset::clean(config, &processes).await?;
    drop((socket, store));
    Ok(())
}

/// Keeps every khad from being a member with this host's data; `None` where there is no store.
async fn hold_store(config: &Config) -> Result<Option<File>, AgentError> {
    let lock = match OpenOptions::new().write(true).open(config.data(STORE_LOCK)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(&error)),
    };
    let give_up_ms = time::boot_ms() + GONE_MS;
    loop {
        match fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(lock)),
            Err(Errno::AGAIN) if time::boot_ms() < give_up_ms => time::pause(LOOK_EVERY).await,
            Err(Errno::AGAIN) => return Err(runs_elsewhere()),
            Err(error) => return Err(failed(&error)),
        }
    }
}

fn runs_elsewhere() -> AgentError {
    AgentError::new(
        "KHA2097",
        CLEANING,
        "khad is running on this host with a different socket",
        "pass `--socket` with the khad.sock in khad's runDir, or stop khad first with `systemctl stop khad`",
    )
}

fn failed(error: &dyn std::error::Error) -> AgentError {
    AgentError::new(
        "KHA2093",
        CLEANING,
        crate::error::chain(error),
        "fix the error above, then run the command again",
    )
}

/// `khad end-components`: the khad that runs does it, so that nothing is started beside it and the Leases of what ends are
/// given back; this one where none runs, or where that one ended over it.
pub(crate) async fn end_components(config: Config) -> anyhow::Result<()> {
    std::fs::create_dir_all(&config.run_dir).context("creating the run directory")?;
    let asked = match UnixSocket::bind(&config.socket()) {
        Ok(socket) => return end_here(&config, socket).await,
        Err(NetError::AlreadyRunning { .. }) => ask_to_end(config.socket()).await,
        Err(error) => Err(error).context("locking khad's socket"),
    };
    let Err(failure) = asked else {
        return Ok(());
    };
    match socket_left(&config).await {
        Ok(socket) => end_here(&config, socket).await,
        Err(_) => Err(failure),
    }
}

/// The socket of a khad that may be ending.
async fn socket_left(config: &Config) -> Result<UnixSocket, NetError> {
    let give_up_ms = time::boot_ms() + GONE_MS;
    loop {
        match UnixSocket::bind(&config.socket()) {
            Err(NetError::AlreadyRunning { .. }) if time::boot_ms() < give_up_ms => {
                time::pause(LOOK_EVERY).await;
            }
            bound => return bound,
        }
    }
}

/// No khad starts while the socket is held.
async fn end_here(config: &Config, socket: UnixSocket) -> anyhow::Result<()> {
    let processes = Processes::open(&config.data("state"), &config.log_dir)
        .await
        .context("looking for running components")?;
    // Whatever their cluster: the host goes down with all of them.
    processes
        .adopt_all("")
        .await
        .context("adopting running components")?;
    let ended = shutdown::end_components(&processes).await;
    drop(socket);
    ended?;
    Ok(())
}

async fn ask_to_end(socket: PathBuf) -> anyhow::Result<()> {
    let connector = tower::service_fn(move |_: Uri| {
        let path = socket.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // The address is never looked up: the connector knows its path.
    let channel = Endpoint::from_static("http://khad")
        .connect_with_connector(connector)
        .await
        .context("connecting to the running khad")?;
    let request = time::within(END_DEADLINE, EndComponentsRequest {});
    match AdminClient::new(channel).end_components(request).await {
        Ok(_) => Ok(()),
        Err(status) => bail!("the running khad returned an error: {}", status.message()),
    }
}

/// Puts a new khad into the place of this process, with the same arguments: whoever supervises it goes on doing so.
/// Returns only if that fails.
pub(crate) fn begin_anew() -> anyhow::Result<Infallible> {
    let program = std::env::current_exe().context("locating the khad binary")?;
    let error = Command::new(&program)
        .args(std::env::args_os().skip(1))
        .exec();
    Err(error).with_context(|| format!("restarting {}", program.display()))
}
