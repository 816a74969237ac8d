//! `khactl restart`.

use std::io::{self, IsTerminal};

use khactl_errors::codes;
use khactl_proto::v1::RestartRequest;

use crate::cli::RestartArgs;
use crate::commands::confirmation::confirm;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &RestartArgs, output: Output) -> Result<(), Failure> {
    let request = |accept_interruption| RestartRequest {
        component: args.component.clone(),
        host: args.host.clone().unwrap_or_default(),
        accept_interruption,
    };
    if runs_under_khanode(&args.component) {
        let (khanode, mut client) = agent.khanode().await?;
        return operation::follow(
            "restart",
            &khanode,
            client.restart(request(true)),
            args.timeout,
            output,
        )
        .await;
    }
    let restart = async |accept_interruption| {
        let mut client = agent.connect().await?;
        let answer = client.restart(request(accept_interruption));
        operation::follow("restart", agent, answer, args.timeout, output).await
    };
    confirm_interruption("restart", args.yes, restart).await
}

pub(super) fn runs_under_khanode(component: &str) -> bool {
    ["kubelet", "containerd"].contains(&component)
}

/// Runs a command. If the agent reports that it would interrupt service, asks the operator and runs it again.
pub(super) async fn confirm_interruption(
    word: &str,
    accepted: bool,
    run: impl AsyncFn(bool) -> Result<(), Failure>,
) -> Result<(), Failure> {
    match run(accepted).await {
        Err(refusal)
            if refusal.code == codes::INTERRUPTION_NOT_CONFIRMED && io::stdin().is_terminal() =>
        {
            confirm(&refusal.context, &refusal.cause, word)?;
            run(true).await
        }
        outcome => outcome,
    }
}
