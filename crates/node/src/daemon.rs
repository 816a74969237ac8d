//! The khanode process.

use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use khactl_daemons::khanode::{Arguments, Once};
use khactl_errors::codes;
use khactl_net::{NetError, UnixSocket};
use khactl_proto::v1::node_agent_server::NodeAgentServer;
use rustix::fs::Mode;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tonic::service::Routes;

use crate::config::Config;
use crate::error::{self, Context, NodeError, Result};
use crate::service::Service;
use crate::state::{Node, RESETTING};
use crate::{link, reset, runtime};

pub fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    // Containers that do not run as root read what containerd and the kubelet create.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    // A restart is harmless, whereas a dead task would leave a stale report.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));
    let executor = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let outcome = match arguments.once {
        Some(Once::Reset { force, logs }) => {
            Ok(executor.block_on(reset_offline(arguments, force, logs)))
        }
        None => executor
            .block_on(serve(arguments))
            .map(|()| ExitCode::SUCCESS),
    };
    // A thread may be blocked on a dead volume.
    executor.shutdown_background();
    outcome
}

/// The socket also excludes a second khanode.
fn open(arguments: Arguments) -> Result<(Arc<Node>, UnixSocket)> {
    let action = "create khanode's socket";
    let config = Config::load(arguments)?;
    std::fs::create_dir_all(&config.run_dir).context(action)?;
    let socket = match UnixSocket::bind(&config.socket()) {
        Err(NetError::AlreadyRunning { .. }) => {
            return Err(error::failed(
                action,
                "another khanode is running; stop it first",
            ));
        }
        socket => socket.context(action)?,
    };
    Ok((Node::new(config), socket))
}

async fn serve(arguments: Arguments) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let (node, socket) = open(arguments)?;
    if node.config.data(RESETTING).exists() {
        let error = NodeError::new(
            codes::RESET_INCOMPLETE,
            "start this node",
            "its reset is incomplete",
            "run `khactl reset` again",
        );
        node.set_error("state", Some(error));
    } else if !node.current().name.is_empty() {
        let mut tasks = node.tasks.lock().await;
        runtime::start(&node, &mut tasks).await?;
    }
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let shutdown = async {
        terminate.recv().await;
        link::announce_shutdown(&node).await;
    };
    socket
        .serve(
            Routes::new(NodeAgentServer::new(Service::new(Arc::clone(&node)))),
            shutdown,
        )
        .await?;
    Ok(())
}

/// Prints the outcome as `khad reset` does, for `khactl reset` to read.
async fn reset_offline(arguments: Arguments, force: bool, logs: bool) -> ExitCode {
    let outcome = match open(arguments) {
        Ok((node, _socket)) => Box::pin(reset::run(&node, force, logs)).await,
        Err(error) => Err(error),
    };
    match outcome {
        Ok(kept) => {
            println!("{}", json!({"kept": kept}));
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("{}", json!({"refused": error}));
            ExitCode::FAILURE
        }
    }
}
