//! `khactl user`.

use khactl_errors::{chain, codes};
use khactl_model::state::{StillValid, User};
use khactl_plan::maintenance::people::expires_soon;
use khactl_proto::v1::{AddUserRequest, ListUsersRequest, RenewUserRequest, RevokeUserRequest};
use serde_json::json;

use crate::cli::UserCommand;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, note, table, warn};
use crate::refusal::{failure, parse};
use crate::{identity, timestamp, user_files};

const RENEW: &str = "renew an identity";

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
            let expiry = timestamp::show(added.expires_at_ms);
            note(&format!("the identity of {name} expires at {expiry}"));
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
        UserCommand::Renew => renew(agent, output).await,
        UserCommand::Revoke { name } => revoke(agent, name, output).await,
    }
}

async fn revoke(agent: &Agent, name: &str, output: Output) -> Result<(), Failure> {
    let (context, mut client) = ("revoke a user", agent.users().await?);
    let answer = client.revoke(RevokeUserRequest { name: name.into() }).await;
    let answer = answer.map_err(|status| failure(agent, context, &status))?;
    let answer = answer.into_inner();
    let valid: StillValid = match answer.still_valid_json.as_str() {
        "" => StillValid::default(),
        json => parse(context, json)?,
    };
    let is_confirmed = answer.unconfirmed.is_empty();
    if !is_confirmed {
        warn(&format!(
            "the kubeconfigs of {name} may still work: {}. khad keeps trying to delete their \
             binding; see `khactl status`",
            answer.unconfirmed
        ));
    }
    let value = json!({"revoked": name, "confirmed": is_confirmed, "still_valid": valid});
    output.show(&value, || {
        let mut lines = vec![format!("user {name} is revoked")];
        if answer.was_admin && is_confirmed {
            lines.push("Kubernetes refuses their administrator kubeconfigs".to_owned());
        }
        if !valid.kubeconfigs.is_empty() {
            let table = super::kubeconfig::table_of(&valid.kubeconfigs);
            lines.push(format!(
                "\nThese kubeconfigs remain valid, with the rights of their user and group:\n\
                 {table}"
            ));
        }
        if !valid.users.is_empty() {
            let names: Vec<_> = valid.users.iter().map(|user| user.name.as_str()).collect();
            let names = names.join(", ");
            lines.push(format!(
                "\nThe users that {name} added remain valid: {names}"
            ));
        }
        lines.push(
            "\nOpen sessions, tokens and unrecorded kubeconfigs also remain valid; see \
             docs/operating/security.md#when-a-person-leaves"
                .to_owned(),
        );
        lines.join("\n")
    })
}

async fn renew(agent: &Agent, output: Output) -> Result<(), Failure> {
    let failed = |cause: String, advice: &str| {
        Failure::new(codes::IDENTITY_NOT_RENEWED, RENEW, cause, advice)
    };
    let path = agent.identity().ok_or_else(|| {
        let advice = "run the command with a context, or with --endpoint and --identity";
        failed("root on a member has no identity file".into(), advice)
    })?;
    let file = path.display();
    let read = identity::read(path).and_then(|(facts, key)| {
        let request_pem = key.request(&facts.common_name).ok()?;
        Some((facts.common_name, key, request_pem))
    });
    let (name, key, request_pem) = read.ok_or_else(|| {
        let cause = format!("{file} is not a regular file from `khactl user add`");
        failed(cause, "pass that file in --identity")
    })?;
    let answer = agent
        .users()
        .await?
        .renew(RenewUserRequest { request_pem })
        .await;
    let answer = answer.map_err(|status| failure(agent, RENEW, &status))?;
    let renewed = answer.into_inner();
    let text = format!(
        "{}{}{}",
        renewed.certificate_pem,
        *key.pem(),
        renewed.ca_pem
    );
    user_files::replace(path, &text).map_err(|error| {
        let advice = "make its directory writable, and run the command again; the file stays \
                      valid until it expires";
        failed(format!("{file}: {}", chain(&error)), advice)
    })?;
    let value = json!({"name": name, "expires_at_ms": renewed.expires_at_ms});
    output.show(&value, || {
        let expiry = timestamp::show(renewed.expires_at_ms);
        format!("the identity of {name} in {file} now expires at {expiry}")
    })
}

/// Warns if the identity in use is long-lived and expires soon.
pub(super) fn warn_of_expiry(agent: &Agent) {
    let Some((facts, _)) = agent.identity().and_then(identity::read) else {
        return;
    };
    let lifetime_ms = facts.lifetime().as_secs().cast_signed() * 1_000;
    let expires_at_ms = facts.not_after_s * 1_000;
    if expires_soon(
        lifetime_ms,
        expires_at_ms,
        timestamp::now().as_millisecond(),
    ) {
        let expiry = timestamp::show(expires_at_ms);
        warn(&format!(
            "your identity expires at {expiry}; run `khactl user renew`"
        ));
    }
}
