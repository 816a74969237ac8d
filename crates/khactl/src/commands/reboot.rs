//! `khactl reboot` and `khactl maintenance`.

use khactl_errors::codes;
use khactl_proto::v1::{RebootPlan, RebootRequest, SetMaintenanceRequest};
use serde_json::json;

use crate::cli::{MaintenanceCommand, RebootArgs};
use crate::commands::confirmation::confirm;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal;

pub(super) async fn run(agent: &Agent, args: &RebootArgs, output: Output) -> Result<(), Failure> {
    let mut client = agent.hosts().await?;
    let request = RebootRequest {
        hosts: args.hosts.clone(),
        all: args.all,
        if_required: args.if_required,
        accept_interruption: args.accept_interruption,
    };
    if args.dry_run {
        let plan = client
            .plan_reboot(request)
            .await
            .map_err(|status| refusal::failure(agent, "plan the reboot", &status))?
            .into_inner();
        let result =
            json!({"hosts": plan.hosts, "skipped": plan.skipped, "operation": plan.operation});
        return output.show(&result, || render(&plan));
    }
    if !args.yes && output.is_interactive() {
        ask(agent, &request).await?;
    }
    let answer = client.reboot(request);
    let outcome = operation::follow("reboot", agent, answer, args.timeout, output).await;
    outcome.map_err(|mut failure| {
        if [codes::AGENT_DISCONNECTED, codes::COMMAND_TIMED_OUT, codes::STEP_TIMED_OUT].contains(&failure.code.as_str()) {
            "the operation continues, as `khactl operation list` shows; after it has finished, the same command reboots the hosts again"
                .clone_into(&mut failure.advice);
        }
        failure
    })
}

/// Asks only if the reboot passes its checks, and would begin.
async fn ask(agent: &Agent, request: &RebootRequest) -> Result<(), Failure> {
    let answer = agent.hosts().await?.plan_reboot(request.clone()).await;
    let plan = answer
        .map_err(|status| refusal::failure(agent, "reboot", &status))?
        .into_inner();
    if plan.operation != 0 || plan.hosts.is_empty() {
        return Ok(());
    }
    let what = format!(
        "This drains and reboots, in this order: {}",
        plan.hosts.join(", ")
    );
    confirm(agent, "reboot", &what, "yes").await
}

fn render(plan: &RebootPlan) -> String {
    let hosts = plan.hosts.join(", ");
    let mut lines = vec![match plan.operation {
        0 if hosts.is_empty() => "no host needs a reboot".to_owned(),
        0 => format!("would drain and reboot, in this order: {hosts}"),
        id => format!("would follow operation {id}, which is rebooting {hosts}"),
    }];
    if !plan.skipped.is_empty() {
        let skipped = plan.skipped.join(", ");
        lines.push(format!(
            "would skip, because silent or in maintenance: {skipped}"
        ));
    }
    lines.push("nothing was changed".to_owned());
    lines.join("\n")
}

pub(super) async fn maintenance(
    agent: &Agent,
    command: &MaintenanceCommand,
    output: Output,
) -> Result<(), Failure> {
    let (MaintenanceCommand::Begin { args, .. } | MaintenanceCommand::End(args)) = command;
    let mut client = agent.hosts().await?;
    if matches!(command, MaintenanceCommand::Begin { yes: false, .. }) && output.is_interactive() {
        let what = format!(
            "This evicts the Pods of {}, and moves its roles away",
            args.host
        );
        confirm(agent, "begin the maintenance", &what, "yes").await?;
    }
    let answer = client.set_maintenance(SetMaintenanceRequest {
        host: args.host.clone(),
        active: matches!(command, MaintenanceCommand::Begin { .. }),
    });
    operation::follow("maintenance", agent, answer, args.timeout, output).await
}
