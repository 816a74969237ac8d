//! `khactl reboot` and `khactl maintenance`.

use khactl_errors::codes;
use khactl_proto::v1::{RebootRequest, SetMaintenanceRequest};

use crate::cli::{MaintenanceCommand, RebootArgs};
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &RebootArgs, output: Output) -> Result<(), Failure> {
    let mut client = agent.hosts().await?;
    let answer = client.reboot(RebootRequest {
        hosts: args.hosts.clone(),
        all: args.all,
        if_required: args.if_required,
        accept_interruption: args.accept_interruption,
    });
    let outcome = operation::follow("reboot", agent, answer, args.timeout, output).await;
    outcome.map_err(|mut failure| {
        if [codes::AGENT_DISCONNECTED, codes::COMMAND_TIMED_OUT, codes::STEP_TIMED_OUT].contains(&failure.code.as_str()) {
            "the operation continues, as `khactl operation list` shows; after it has finished, the same command reboots the hosts again"
                .clone_into(&mut failure.advice);
        }
        failure
    })
}

pub(super) async fn maintenance(
    agent: &Agent,
    command: &MaintenanceCommand,
    output: Output,
) -> Result<(), Failure> {
    let (MaintenanceCommand::Begin(args) | MaintenanceCommand::End(args)) = command;
    let mut client = agent.hosts().await?;
    let answer = client.set_maintenance(SetMaintenanceRequest {
        host: args.host.clone(),
        active: matches!(command, MaintenanceCommand::Begin(_)),
    });
    operation::follow("maintenance", agent, answer, args.timeout, output).await
}
