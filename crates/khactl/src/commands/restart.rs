//! `khactl restart`.

use std::io::{self, IsTerminal};

use khactl_proto::v1::RestartRequest;

use crate::cli::RestartArgs;
use crate::commands::confirmation::confirm;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

/// The agent's answer where the restart interrupts service.
const NEEDS_CONFIRMATION: &str = "KHA2353";

pub(super) async fn run(agent: &Agent, args: &RestartArgs, output: Output) -> Result<(), Failure> {
    let restart = async |accept_interruption| {
        let mut client = agent.connect().await?;
        let answer = client.restart(RestartRequest {
            component: args.component.clone(),
            host: args.host.clone().unwrap_or_default(),
            accept_interruption,
        });
        operation::follow("restart", agent, answer, args.timeout, output).await
    };
    match restart(args.yes).await {
        Err(refusal) if refusal.code == NEEDS_CONFIRMATION && io::stdin().is_terminal() => {
            confirm(&refusal.doing, &refusal.wrong, "restart")?;
            restart(true).await
        }
        outcome => outcome,
    }
}
