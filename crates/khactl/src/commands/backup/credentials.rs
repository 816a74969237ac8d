//! `khactl backup credentials`.

use khactl_model::spec::ClusterSpec;
use khactl_proto::v1::{ReadConfigRequest, SetCredentialsRequest};
use serde_json::json;

use crate::cli::CredentialsCommand;
use crate::commands::confirmation::confirm_final;
use crate::commands::input;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

const CONTEXT: &str = "change a target's credentials";

pub(super) async fn run(
    agent: &Agent,
    command: &CredentialsCommand,
    output: Output,
) -> Result<(), Failure> {
    let (target, credentials, result) = match command {
        CredentialsCommand::Set { target, file } => (target, input::text(file)?, "stored"),
        CredentialsCommand::Delete { target, yes } => {
            if !yes && is_in_spec(agent, target).await? {
                let what = format!("The backups to {target} stop if they need these credentials");
                confirm_final(agent, CONTEXT, &what, target).await?;
            }
            (target, String::new(), "deleted")
        }
    };
    let request = SetCredentialsRequest {
        target: target.clone(),
        credentials,
    };
    let answer = agent.backups().await?.set_credentials(request).await;
    answer.map_err(|status| failure(agent, CONTEXT, &status))?;
    output.show(&json!({ "target": target, "credentials": result }), || {
        format!("The credentials of {target} are {result}.")
    })
}

/// A spec that this version cannot read may have the target.
async fn is_in_spec(agent: &Agent, target: &str) -> Result<bool, Failure> {
    let answer = agent
        .connect()
        .await?
        .read_config(ReadConfigRequest {})
        .await;
    let answer = answer.map_err(|status| failure(agent, CONTEXT, &status))?;
    let active = answer.into_inner().revisions.pop().unwrap_or_default();
    Ok(ClusterSpec::parse_stored(&active.yaml)
        .ok()
        .is_none_or(|spec| {
            let backup = spec.backup.as_ref();
            backup.is_some_and(|backup| backup.targets.contains_key(target))
        }))
}
