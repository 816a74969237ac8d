//! `khactl backup credentials`.

use khactl_proto::v1::SetCredentialsRequest;
use serde_json::json;

use crate::cli::CredentialsCommand;
use crate::commands::input;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

pub(super) async fn run(
    agent: &Agent,
    command: &CredentialsCommand,
    output: Output,
) -> Result<(), Failure> {
    let (target, credentials, result) = match command {
        CredentialsCommand::Set { target, file } => (target, input::text(file)?, "stored"),
        CredentialsCommand::Delete { target } => (target, String::new(), "deleted"),
    };
    let request = SetCredentialsRequest {
        target: target.clone(),
        credentials,
    };
    let answer = agent.backups().await?.set_credentials(request).await;
    answer.map_err(|status| failure(agent, "change a target's credentials", &status))?;
    output.show(&json!({ "target": target, "credentials": result }), || {
        format!("The credentials of {target} are {result}.")
    })
}
