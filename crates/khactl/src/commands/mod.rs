//! One file per command.

mod backends;
mod backup;
mod bundle;
mod completion;
mod config;
mod confirmation;
mod dashboard;
mod events;
mod features;
mod init;
mod input;
mod join;
mod journal;
mod keys;
mod kubeconfig;
mod lab;
mod leave;
mod logs;
mod maintenance;
mod manifests;
mod manual;
mod new_file;
mod new_spec;
mod operation;
mod preflight;
mod recover;
mod remove;
mod reset;
mod restart;
mod spec_file;
mod status;
mod support_bundle;
mod token;
mod transfer;
mod upgrade;
mod user;
mod version;

use std::future::Future;
use std::process::ExitCode;

use crate::cli::{Cli, Command};
use crate::connection::Agent;
use crate::failure::{Failure, chain};
use crate::output::Output;

pub(crate) fn run(cli: &Cli) -> Result<ExitCode, Failure> {
    let output = Output { format: cli.output };
    let agent = || Agent::of(cli);
    match &cli.command {
        Command::Preflight(args) => {
            let agent = agent()?;
            return wait_for(preflight::run(&agent, args, output));
        }
        Command::Init(args) if cli.endpoint.is_some() && !args.vip.is_empty() => {
            Err(init::not_remote())
        }
        Command::Init(args) => wait_for(init::run(&agent()?, args, output)),
        Command::Join(args) => wait_for(join::run(&agent()?, args, output)),
        Command::Remove(args) => wait_for(remove::run(&agent()?, args, output)),
        Command::Leave(args) => wait_for(leave::run(&agent()?, args, output)),
        Command::Recover(args) => wait_for(recover::run(&agent()?, args, output)),
        Command::Reset(args) => wait_for(reset::run(&agent()?, args, output)),
        Command::Restart(args) => wait_for(restart::run(&agent()?, args, output)),
        Command::Repair(args) => wait_for(maintenance::repair(&agent()?, args, output)),
        Command::Etcd(command) => wait_for(maintenance::etcd(&agent()?, command, output)),
        Command::Backup(command) => wait_for(backup::run(&agent()?, command, output)),
        Command::Operation(command) => wait_for(journal::run(&agent()?, command, output)),
        Command::Token(command) => wait_for(token::run(&agent()?, command, output)),
        Command::Manifests(command) => wait_for(manifests::run(&agent()?, command, output)),
        Command::Status(args) => wait_for(status::run(&agent()?, args, output)),
        Command::Vip(command) => wait_for(transfer::vip(&agent()?, command, output)),
        Command::Leader(command) => wait_for(transfer::leader(&agent()?, command, output)),
        Command::Config(command) => wait_for(config::run(&agent()?, command, output)),
        Command::Upgrade(command) => wait_for(upgrade::run(&agent()?, command, output)),
        Command::Certs(command) => wait_for(keys::certs(&agent()?, command, output)),
        Command::Encryption(command) => wait_for(keys::encryption(&agent()?, command, output)),
        Command::Bundle(command) => bundle::run(command, output),
        Command::Kubeconfig(args) => wait_for(kubeconfig::run(&agent()?, args, output)),
        Command::Logs(args) => wait_for(logs::run(&agent()?, args)),
        Command::Events(args) => wait_for(events::run(&agent()?, args, output)),
        Command::Dashboard(args) => wait_for(dashboard::run(agent()?, args, output)),
        Command::SupportBundle(args) => wait_for(support_bundle::run(&agent()?, args, output)),
        Command::User(command) => wait_for(user::run(&agent()?, command, output)),
        Command::Lab(command) => return lab::run(command, output),
        Command::Version => version::run(output),
        Command::Completion { shell } => completion::run(*shell),
        Command::Manual { into } => manual::run(into),
    }
    .map(|()| ExitCode::SUCCESS)
}

/// Runs a command's calls to their end, on this thread.
fn wait_for<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| {
            Failure::new(
                "KHA0912",
                "start",
                chain(&error),
                "check whether this host is out of memory or file descriptors",
            )
        })?
        .block_on(command)
}
