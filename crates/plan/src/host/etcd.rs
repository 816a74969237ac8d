//! Runs this host's etcd member, which the leader adds to the cluster (see `membership`). A member that has been in service is never
//! started on an empty data directory: it would have lost its votes and acknowledged entries, and the first host's member would create
//! an empty cluster.

pub(crate) mod args;
pub(crate) mod damage;
pub(crate) mod data;

use khactl_errors::codes;
use khactl_model::command::{Command, SetEtcdStage};
use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;
use khactl_model::state::EtcdStage;
use khactl_model::status::Problem;

use crate::effect::{Effect, ProcessSpec};
use crate::host::component::{Component, Plan, Status, hold};
use crate::host::cx::Cx;
use crate::host::process;

const DEFAULT_QUOTA: u64 = 2 << 30;

/// The limit of etcd's database.
pub fn quota_bytes(spec: &ClusterSpec) -> u64 {
    let given = spec
        .control_plane
        .etcd
        .extra_args
        .get("quota-backend-bytes");
    let quota = given.and_then(|bytes| bytes.parse().ok());
    quota.filter(|bytes| *bytes > 0).unwrap_or(DEFAULT_QUOTA)
}

#[derive(Debug)]
pub(crate) struct Etcd;

impl Component for Etcd {
    fn name(&self) -> &'static str {
        ComponentName::Etcd.as_str()
    }

    fn needs(&self) -> &'static [&'static str] {
        &["pki"]
    }

    fn plan(&self, cx: &Cx<'_>) -> Plan {
        if !cx.managed() {
            return process::absent(cx, ComponentName::Etcd);
        }
        if let Some(plan) = data::replacement(cx) {
            return plan;
        }
        let member = &cx.host.etcd;
        let mut plan = process::keep(cx, spec(cx));
        if let Some(why) = args::undetermined(cx) {
            plan = hold(cx, self.name(), plan, why);
        }
        if member.stage == EtcdStage::Absent {
            let why = "the leader has not added this host to etcd yet".to_owned();
            return hold(cx, self.name(), plan, why);
        }
        if member.started && !cx.facts.etcd_data {
            let why = "its data directory is empty although the member was in service".to_owned();
            plan = hold(cx, self.name(), plan, why);
            plan.problems.push(data_lost(cx));
            return plan;
        }
        stop_api_server_first(cx, &mut plan);
        if plan.status == Status::Ready && !member.started {
            plan.effects.push(Effect::Propose(in_service(cx)));
        }
        let process = cx
            .process(ComponentName::Etcd)
            .filter(|found| found.running);
        if let Some(process) = process.filter(|_| cx.facts.etcd_stalled) {
            let why = "it does not answer reads from its own database";
            let stop = process::stop_hung(cx, ComponentName::Etcd, process.pid, why);
            // A pause holds back the stop, but not an operator's restart.
            if !stop.effects.is_empty() || plan.effects.is_empty() {
                return stop;
            }
        }
        damage::consider(cx, plan)
    }
}

/// A drain moves only new connections. An API server that stops gracefully also finishes the requests on the open ones and sends
/// their clients elsewhere, so it stops before its etcd member does. It starts again once etcd is ready.
///
/// An operation's turn lists the API server if it is to restart. A rollout's turn lists nothing, so the host decides: the API server
/// keeps running if no other one serves, and under an alarm, with which it might not start again.
fn stop_api_server_first(cx: &Cx<'_>, plan: &mut Plan) {
    let (etcd, server) = (ComponentName::Etcd, ComponentName::KubeApiserver);
    let spares_clients = cx.state.arguments.in_turn() == Some(cx.host.id)
        && cx.probe(server).is_some_and(|probe| probe.ready)
        && process::another_api_server_is_healthy(cx)
        && !cx.facts.etcd_alarm;
    let restarts = cx.runs(etcd) && matches!(plan.effects.first(), Some(Effect::EnsureProcess(_)));
    if restarts && cx.runs(server) && (spares_clients || cx.state.is_restarting(cx.host.id, server))
    {
        let grace_ms = process::GRACE_MS;
        plan.effects.insert(
            0,
            Effect::StopProcess {
                name: server,
                grace_ms,
            },
        );
    }
}

fn spec(cx: &Cx<'_>) -> ProcessSpec {
    ProcessSpec {
        name: ComponentName::Etcd,
        program: "etcd".to_owned(),
        args: args::render(cx),
        env: Vec::new(),
        user: ComponentName::Etcd.user().map(str::to_owned),
        bundle: cx.bundle(ComponentName::Etcd),
    }
}

/// Marks the member as started. From then on, an empty data directory counts as data loss.
fn in_service(cx: &Cx<'_>) -> Command {
    Command::SetEtcdStage(SetEtcdStage {
        host_name: cx.host.name.clone(),
        stage: cx.host.etcd.stage,
        member_id: 0,
        initial_cluster: String::new(),
        started: true,
    })
}

fn data_lost(cx: &Cx<'_>) -> Problem {
    let name = &cx.host.name;
    let text = format!(
        "etcd data lost: {} has no member data, although this host's member was in service",
        cx.paths.etcd_data()
    );
    Problem::new(codes::ETCD_DATA_LOST, text).on(name)
}
