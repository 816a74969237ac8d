//! `khactl user`.

use khactl_model::state::User;
use khactl_proto::v1::{AddUserRequest, ListUsersRequest, RevokeUserRequest};
use serde_json::json;

use crate::cli::UserCommand;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::refusal::{failure, parse};
use crate::timestamp;

pub(super) async fn run(
    agent: &Agent,
    command: &UserCommand,
    output: Output,
) -> Result<(), Failure> {
    let mut client = agent.users().await?;
    match command {
        UserCommand::Add { name, role, ttl } => {
            let request = AddUserRequest {
                name: name.clone(),
                role: role.clone(),
                ttl_ms: ttl.as_millis().try_into().unwrap_or(u64::MAX),
            };
            let added = client
                .add(request)
                .await
                .map_err(|status| failure(agent, "add a user", &status))?
                .into_inner();
            let value = json!({"name": name, "role": role, "expires_at_ms": added.expires_at_ms, "identity": added.identity_pem});
            output.show(&value, || added.identity_pem)
        }
        UserCommand::List => {
            let context = "list the users";
            let answer = client
                .list(ListUsersRequest {})
                .await
                .map_err(|status| failure(agent, context, &status))?;
            let users: Vec<User> = parse(context, &answer.get_ref().json)?;
            let now_ms = timestamp::now().as_millisecond();
            let row = |user: &User| {
                let state = if user.expires_at_ms <= now_ms {
                    "expired"
                } else {
                    "valid"
                };
                vec![
                    user.name.clone(),
                    user.role.as_str().to_owned(),
                    timestamp::show(user.expires_at_ms),
                    state.to_owned(),
                ]
            };
            output.show(&users, || {
                table(&["USER", "ROLE", "EXPIRES", "STATE"], users.iter().map(row))
            })
        }
        UserCommand::Revoke { name } => {
            let request = RevokeUserRequest { name: name.clone() };
            client
                .revoke(request)
                .await
                .map_err(|status| failure(agent, "revoke a user", &status))?;
            output.show(&json!({"revoked": name}), || {
                format!("user {name} is revoked")
            })
        }
    }
}
