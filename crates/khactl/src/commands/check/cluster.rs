//! Reads what the checks need from the agent.

use std::path::Path;
use std::time::Duration;

use khactl_kube::check::{Cluster, lifetime_s};
use khactl_model::spec::ClusterSpec;
use khactl_proto::v1::{KubeconfigRequest, ReadConfigRequest};

use super::CONTEXT;
use crate::commands::{input, status};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::refusal::failure;

pub(super) async fn read(
    agent: &Agent,
    file: Option<&Path>,
    timeout: Duration,
) -> Result<Cluster, Failure> {
    let issue = |host| issue_kubeconfig(host, lifetime_s(timeout));
    let kubeconfig = match file {
        Some(path) => input::text(path)?,
        None => agent.read(CONTEXT, issue).await?,
    };
    let status = status::read(agent).await?;
    let spec = match agent.read(CONTEXT, read_spec).await {
        Err(_) if file.is_some() => None,
        read => read?,
    };
    Ok(Cluster {
        status,
        spec,
        kubeconfig,
        is_callers_kubeconfig: file.is_some(),
    })
}

async fn issue_kubeconfig(agent: Agent, seconds: u64) -> Result<String, Failure> {
    let request = KubeconfigRequest {
        ttl_ms: seconds * 1_000,
        masters: true,
        ..KubeconfigRequest::default()
    };
    let answer = agent.connect().await?.kubeconfig(request).await;
    let answer = answer.map_err(|status| failure(&agent, CONTEXT, &status))?;
    Ok(answer.into_inner().yaml)
}

async fn read_spec(agent: Agent) -> Result<Option<ClusterSpec>, Failure> {
    let mut client = agent.connect().await?;
    let answer = client.read_config(ReadConfigRequest {}).await;
    let answer = answer.map_err(|status| failure(&agent, CONTEXT, &status))?;
    let active = answer.into_inner().revisions.pop();
    Ok(active.and_then(|revision| ClusterSpec::read_fields(&revision.yaml).ok()))
}
