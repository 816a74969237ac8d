//! `khactl kubeconfig`.

mod merge;

use std::time::Duration;

use khactl_model::state::IssuedKubeconfig;
use khactl_proto::v1::{KubeconfigRequest, ListKubeconfigsRequest, OidcKubeconfigRequest};
use serde::Serialize;

use crate::cli::{Format, KubeconfigArgs};
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::{Output, bytes, note, table, warn};
use crate::refusal::{failure, parse};
use crate::timestamp;

/// The default lifetime of a certificate that stays in the user's kubeconfig.
const MERGED_LIFETIME: Duration = Duration::from_hours(12);

/// A kubeconfig is already YAML, so the JSON output wraps it as a string.
#[derive(Serialize)]
struct Kubeconfig {
    kubeconfig: String,
}

pub(super) async fn run(
    agent: &Agent,
    args: &KubeconfigArgs,
    output: Output,
) -> Result<(), Failure> {
    if args.merge && args.group.is_some() && args.user.is_none() {
        return Err(failure::usage(
            "--merge with --group needs --user, so that it does not replace the administrator's credential",
        ));
    }
    if args.list {
        return list(agent, output).await;
    }
    if args.oidc {
        let answer = agent
            .users()
            .await?
            .oidc_kubeconfig(OidcKubeconfigRequest {})
            .await
            .map_err(|status| failure(agent, "create a kubeconfig", &status))?;
        let yaml = answer.into_inner().yaml;
        if args.merge {
            return merge::run(agent, &yaml, None, output).await;
        }
        return show(yaml, output);
    }
    let ttl = args.ttl.or(args.merge.then_some(MERGED_LIFETIME));
    let request = KubeconfigRequest {
        user: args.user.clone().unwrap_or_default(),
        group: args.group.clone().unwrap_or_default(),
        ttl_ms: ttl.map_or(0, |ttl| {
            u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
        }),
        masters: false,
    };
    if args.group.as_deref() == Some("") {
        return Err(failure::usage("--group needs a name"));
    }
    let answer = agent
        .connect()
        .await?
        .kubeconfig(request)
        .await
        .map_err(|status| failure(agent, "create a kubeconfig", &status))?
        .into_inner();
    for warning in &answer.warnings {
        warn(warning);
    }
    if args.merge {
        return merge::run(agent, &answer.yaml, Some(answer.expires_at_ms), output).await;
    }
    if !answer.user.is_empty() {
        let (user, expiry) = (&answer.user, timestamp::show(answer.expires_at_ms));
        note(&format!("the kubeconfig of {user} expires at {expiry}"));
    }
    show(answer.yaml, output)
}

async fn list(agent: &Agent, output: Output) -> Result<(), Failure> {
    let (context, mut client) = ("list the kubeconfigs", agent.users().await?);
    let answer = client.list_kubeconfigs(ListKubeconfigsRequest {}).await;
    let answer = answer.map_err(|status| failure(agent, context, &status))?;
    let issued: Vec<IssuedKubeconfig> = parse(context, &answer.get_ref().json)?;
    output.show(&issued, || table_of(&issued))
}

pub(super) fn table_of(issued: &[IssuedKubeconfig]) -> String {
    let row = |it: &IssuedKubeconfig| {
        // The group of a revocable kubeconfig is khad's own.
        let has_group = !it.group.is_empty() && !it.is_revocable();
        vec![
            it.user.clone(),
            if has_group { &it.group } else { "-" }.to_owned(),
            it.issued_by.clone(),
            timestamp::show(it.issued_at_ms),
            timestamp::show(it.expires_at_ms),
            if it.is_revocable() { "yes" } else { "no" }.to_owned(),
        ]
    };
    let header = ["USER", "GROUP", "ISSUER", "ISSUED", "EXPIRES", "REVOCABLE"];
    table(&header, issued.iter().map(row))
}

fn show(kubeconfig: String, output: Output) -> Result<(), Failure> {
    match output.format {
        Format::Table | Format::Yaml => bytes(kubeconfig.as_bytes()),
        Format::Json => output.show(&Kubeconfig { kubeconfig }, String::new),
    }
}
