//! `khactl token`.

use std::io::Write as _;

use jiff::Timestamp;
use khactl_proto::v1::{
    CreatePoolTokenRequest, CreateTokenRequest, ListTokensRequest, RevokeTokenRequest, Token,
};
use serde::Serialize;
use serde_json::json;

use crate::cli::{Format, TokenCommand, TokenCreateArgs, TokenRole};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, table};
use crate::refusal::failure;
use crate::timestamp;

#[derive(Serialize)]
struct Created {
    token: String,
    id: String,
    role: &'static str,
    expires_at: String,
    /// 0 for a reusable token.
    uses: u32,
    reusable: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    join_command: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    discovery_kubeconfig: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Shown {
    id: String,
    role: String,
    host: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pool: String,
    state: &'static str,
    expires_at: String,
    uses_left: u32,
    used_by: Vec<String>,
    reusable: bool,
}

#[derive(Serialize)]
struct Tokens {
    tokens: Vec<Shown>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) async fn run(
    agent: &Agent,
    command: &TokenCommand,
    output: Output,
) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(args) => create(agent, args, output).await,
        TokenCommand::List => list(agent, output).await,
        TokenCommand::Revoke { id } => revoke(agent, id, output).await,
    }
}

async fn create(agent: &Agent, args: &TokenCreateArgs, output: Output) -> Result<(), Failure> {
    let reusable = args.role == TokenRole::Worker;
    let uses = args.uses.unwrap_or(u32::from(!reusable));
    let request = CreateTokenRequest {
        role: args.role.as_str().into(),
        ttl_ms: u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX),
        uses,
        host_name: args.host.clone().unwrap_or_default(),
    };
    let answer = if let Some(pool) = args.pool.clone() {
        let token = Some(request);
        let mut client = agent.pools().await?;
        client
            .create_token(CreatePoolTokenRequest { token, pool })
            .await
    } else {
        agent.connect().await?.create_token(request).await
    };
    let answer = answer
        .map_err(|status| failure(agent, "create a token", &status))?
        .into_inner();
    let created = Created {
        token: answer.token,
        id: answer.id,
        role: args.role.as_str(),
        expires_at: time(answer.expires_at_ms),
        uses,
        reusable,
        join_command: answer.join_command,
        discovery_kubeconfig: answer.discovery_kubeconfig,
        warnings: answer.warnings,
    };
    let command = &created.join_command;
    let whole = reusable || args.print_join_command;
    output.show(&created, || {
        if whole { command } else { &created.token }.clone()
    })?;
    let until = &created.expires_at;
    if reusable && output.format == Format::Table {
        let id = &created.id;
        let _ = writeln!(
            std::io::stderr(),
            "this token is a Kubernetes Secret: any number of nodes can join with it, under any name, until {until}, or until `khactl token revoke {id}`"
        );
    } else if output.is_live() && !whole {
        // On stderr to keep it apart from the token, and only on a terminal, because a script's log would capture the secret.
        let _ = writeln!(
            std::io::stderr(),
            "valid until {until}; on the new host:\n  {command}"
        );
    }
    warn(&created.warnings, output);
    Ok(())
}

/// JSON and YAML output include the warnings in the result.
fn warn(warnings: &[String], output: Output) {
    for warning in warnings.iter().filter(|_| output.format == Format::Table) {
        crate::output::warn(warning);
    }
}

async fn list(agent: &Agent, output: Output) -> Result<(), Failure> {
    let answer = agent
        .connect()
        .await?
        .list_tokens(ListTokensRequest {})
        .await
        .map_err(|status| failure(agent, "list the tokens", &status))?
        .into_inner();
    let now_ms = timestamp::now().as_millisecond();
    let tokens = Tokens {
        tokens: answer
            .tokens
            .into_iter()
            .map(|token| shown(token, now_ms))
            .collect(),
        warnings: answer.warnings,
    };
    warn(&tokens.warnings, output);
    output.show(&tokens, || render(&tokens.tokens))
}

async fn revoke(agent: &Agent, id: &str, output: Output) -> Result<(), Failure> {
    agent
        .connect()
        .await?
        .revoke_token(RevokeTokenRequest { id: id.into() })
        .await
        .map_err(|status| failure(agent, "revoke a token", &status))?;
    let revoked = json!({"id": id, "state": "revoked"});
    output.show(&revoked, || format!("token {id} is revoked"))
}

fn shown(token: Token, now_ms: i64) -> Shown {
    let state = if token.revoked {
        "revoked"
    } else if token.uses_left == 0 && !token.reusable {
        "used"
    } else if token.expires_at_ms <= now_ms {
        "expired"
    } else {
        "usable"
    };
    Shown {
        id: token.id,
        role: token.role,
        host: token.host_name,
        pool: token.pool,
        state,
        expires_at: time(token.expires_at_ms),
        uses_left: token.uses_left,
        used_by: token.used_by,
        reusable: token.reusable,
    }
}

fn time(since_epoch_ms: i64) -> String {
    Timestamp::from_millisecond(since_epoch_ms)
        .map(|time| time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
        .unwrap_or_default()
}

fn render(tokens: &[Shown]) -> String {
    if tokens.is_empty() {
        return "no tokens".into();
    }
    let rows = tokens.iter().map(|token| {
        vec![
            token.id.clone(),
            match token.pool.as_str() {
                "" => token.role.clone(),
                pool => format!("{}/{pool}", token.role),
            },
            or_dash(&token.host),
            token.state.into(),
            or_dash(&token.expires_at),
            if token.reusable {
                "any".to_owned()
            } else {
                token.uses_left.to_string()
            },
            or_dash(&token.used_by.join(", ")),
        ]
    });
    table(
        &[
            "ID",
            "ROLE",
            "HOST",
            "STATE",
            "EXPIRES",
            "USES LEFT",
            "USED BY",
        ],
        rows,
    )
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(id: &str) -> Token {
        Token {
            reusable: false,
            pool: String::new(),
            id: id.into(),
            role: "control-plane".into(),
            host_name: String::new(),
            expires_at_ms: 1_700_000_000_000,
            uses_left: 1,
            revoked: false,
            used_by: vec![],
        }
    }

    #[test]
    fn unusable_tokens_show_their_state() {
        let tokens: Vec<_> = [
            token("aaaaaa"),
            Token {
                uses_left: 0,
                used_by: vec!["cp2".into()],
                ..token("bbbbbb")
            },
            Token {
                revoked: true,
                host_name: "cp3".into(),
                ..token("cccccc")
            },
            Token {
                expires_at_ms: 1_600_000_000_000,
                ..token("dddddd")
            },
        ]
        .into_iter()
        .map(|token| shown(token, 1_650_000_000_000))
        .collect();
        insta::assert_snapshot!(render(&tokens));
    }
}
