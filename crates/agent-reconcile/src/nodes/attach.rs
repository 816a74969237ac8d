//! Makes this member a node, through the node agent on its own host.

use std::sync::atomic::Ordering;
use std::time::Duration;

use khactl_agent_bundle as bundle;
use khactl_agent_nodes::{self as nodes, local};
use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::error::{AgentError, problem};
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::{EtcdStage, Host, RecordCommand};
use khactl_model::status::Problem;
use khactl_plan::nodes::{Assignment, Common, config, member_needs_record, members_run_kubelets};
use khactl_proto::v1::{self, finding::Level};
use tonic::Status;

use super::actor;

const CONTEXT: &str = "make this host a node";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// khanode may be restarting, or the node bundle may be on its way.
const REPORT_AFTER_MS: u64 = 20_000;

pub(super) async fn run(member: &Member) {
    let (mut current, mut failing_since_ms) = (CurrentSpec::default(), None);
    loop {
        let (mut problems, mut delay) = (Vec::new(), RETRY_INTERVAL);
        let spec = current.active(&member.cluster.state());
        if let Some((spec, host)) = spec.zip(member.cluster.host())
            && member_needs_record(&spec, &host)
            && host.etcd.stage == EtcdStage::Voter
            && member.cluster.confirmed.load(Ordering::Acquire)
            && member.membership.removed().is_none()
        {
            match attach(member, &spec, &host).await {
                Ok(blockers) => {
                    (problems, delay, failing_since_ms) = (blockers, CHECK_INTERVAL, None);
                }
                Err(error) => {
                    let now_ms = time::boot_ms();
                    if now_ms >= *failing_since_ms.get_or_insert(now_ms) + REPORT_AFTER_MS {
                        problems.push(problem(&host.name, &error));
                    }
                }
            }
        }
        member.workloads.node_agent_problems.send_replace(problems);
        time::tick(delay).await;
    }
}

/// Returns the preflight checks that keep this host from becoming a node.
async fn attach(
    member: &Member,
    spec: &ClusterSpec,
    host: &Host,
) -> Result<Vec<Problem>, AgentError> {
    let (cluster, failed) = (&member.cluster, |status: Status| {
        local::error(CONTEXT, &status)
    });
    let mut khanode = local::client(&cluster.config);
    let node = local::describe(&mut khanode, true).await.map_err(failed)?;
    // A record for an agent that then refuses to attach would block CA rotations.
    local::refuse_joined(
        CONTEXT,
        &node,
        Some((cluster.record.cluster_id.as_str(), host.name.as_str())),
    )?;
    let is_recorded = cluster
        .state()
        .node_with_key(&host.name, &node.key_pin)
        .is_some();
    if is_recorded
        && node.cluster_id == cluster.record.cluster_id
        && node.restored_at_ms == cluster.restored_at_ms
    {
        return Ok(Vec::new());
    }
    let directory = &spec
        .nodes
        .as_ref()
        .ok_or_else(|| nodes::disabled(CONTEXT))?
        .bundle;
    let settings = bundle::nodes::digest(directory)
        .await
        .map(|(digest, manifest)| config(spec, &digest, &manifest.kubernetes));
    if settings.is_none() && members_run_kubelets(spec) {
        return Err(nodes::unavailable(
            CONTEXT,
            &format!("the node bundle {directory} is not on this host yet"),
        ));
    }
    cluster.barrier().await?;
    let state = cluster.state();
    let own = Assignment::new(spec, &state, &host.name, host.address);
    let desired_json = nodes::json(&Common::new(spec, &state, settings).desired(&own));
    if node.cluster_id != cluster.record.cluster_id {
        let request = v1::NodePreflightRequest {
            desired_json: desired_json.clone(),
        };
        let checked = khanode.preflight(request).await.map_err(failed)?;
        let blockers = blockers(&host.name, checked.into_inner().findings);
        if !blockers.is_empty() {
            return Ok(blockers);
        }
    }
    if !is_recorded {
        let admit = RecordCommand::AdmitMember {
            name: host.name.clone(),
            key_pin: node.key_pin,
        };
        cluster.propose(&actor(member), admit.into()).await?;
    }
    let request = v1::AttachNodeRequest {
        name: host.name.clone(),
        desired_json,
    };
    khanode.attach(request).await.map_err(failed)?;
    Ok(Vec::new())
}

fn blockers(host: &str, findings: Vec<v1::Finding>) -> Vec<Problem> {
    let blocking = findings
        .into_iter()
        .filter(|found| found.level() == Level::Blocking);
    blocking
        .map(|found| {
            let text = format!("this host cannot become a node: {}", found.finding);
            Problem::new(&found.code, text)
                .on(host)
                .about(found.check)
                .with_advice(found.cure)
        })
        .collect()
}
