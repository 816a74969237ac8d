//! khad, the agent of a control-plane host: reads its configuration, puts the `khactl_agent_*`
//! crates together, and stops them gracefully. `khactl_plan` decides what they do next.

mod commands;
mod log;
mod member;
mod quarantine;
mod watchdog;

use anyhow::Context;
use clap::Parser;
use khactl_agent_backup::work;
use khactl_agent_lifecycle::reset;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::config::Config;
use khactl_daemons::khad::{Arguments, Once};
use khactl_host::process::Processes;
use tokio::signal::unix::{SignalKind, signal};

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    log::init();
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("another TLS provider is already installed"))?;
    let machine = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let config = Config::load(
        &arguments,
        &machine,
        khactl_host::network::default_address(),
    )?;
    let configured = Config::load(&arguments, &machine, None)?.advertise_address;
    khactl_sys::heap::release_large_blocks();
    // Two threads, so that one can serve requests while the other blocks on disk I/O.
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .context("starting the runtime")?
        .block_on(async move {
            match arguments.once {
                None => run(config, configured).await,
                Some(Once::Reset {
                    force,
                    logs,
                    delete_backups: backups,
                }) => commands::reset(config, force, reset::Extras { logs, backups }).await,
                Some(Once::EndComponents) => commands::stop_components(config).await,
            }
        })
}

async fn run(config: Config, configured: Option<std::net::IpAddr>) -> anyhow::Result<()> {
    let mut terminate =
        signal(SignalKind::terminate()).context("installing the SIGTERM handler")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("installing the SIGINT handler")?;
    let processes = Processes::open(&config.data("state"), &config.log_dir)
        .await
        .context("looking for running components")?;
    let (start, start_requests) = tokio::sync::mpsc::channel(1);
    let agent = Agent::new(config, processes, start);
    agent.store.prepare().await?;
    let socket = member::bind_root(&agent).await?;
    if reset::is_begun(&agent.config).await? {
        reset::clean(&agent.config, &agent.processes).await?;
        drop(socket);
        match commands::re_exec()? {}
    }
    work::clear(&agent.config);
    member::resume(&agent, configured).await?;
    member::serve_start_requests(&agent, start_requests);
    member::serve_root(&agent, socket);
    khactl_agent_service::metrics::serve_loopback(&agent);
    // Has no effect without systemd.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    let probed = agent.clone();
    let probe = move || drop(probed.member());
    let reset = tokio::select! {
        _ = terminate.recv() => false,
        _ = interrupt.recv() => false,
        () = agent.reset_requested.notified() => true,
        () = agent.restart_requested.notified() => {
            member::stop(&agent).await;
            match commands::re_exec()? {}
        }
        never = watchdog::run(probe) => match never {},
    };
    if reset {
        let cleaned = async {
            member::stop(&agent).await;
            reset::clean(&agent.config, &agent.processes).await
        };
        // etcd can be slow to stop, so keep notifying the watchdog.
        tokio::select! {
            cleaned = cleaned => cleaned?,
            never = watchdog::run(|| ()) => match never {},
        }
        match commands::re_exec()? {}
    }
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    tracing::info!("exiting; the components and the VIP are not affected");
    member::stop(&agent).await;
    Ok(())
}
