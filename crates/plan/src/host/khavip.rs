//! khavip, which runs the balancer and the VIP. Witnesses run it too, because they vote in the lease. Its complete configuration is
//! pushed whenever that differs from the active one.
//!
//! A dedicated loop executes its effects and waits for no other work, so that when khavip exits, the VIP is released and khavip is
//! restarted immediately.

mod authenticated;
mod config;
mod silence;

use khactl_errors::codes;
use khactl_model::automation::{Kind as _, kind};
use khactl_model::component::ComponentName;
use khactl_model::facts::FenceReport;
use khactl_model::status::Problem;

use crate::digest::vip_config_digest;
use crate::effect::{Effect, ProcessSpec};
use crate::host::component::{Component, Plan, Status, hold};
use crate::host::cx::Cx;
use crate::host::process::{self, BackoffPolicy};

pub use authenticated::confirm_readiness;
pub use config::vip_config;
pub use silence::Silence;

/// How long an outdated khavip gets to hand the VIP over and drain its connections.
const REPLACE_GRACE_MS: u64 = 15_000;
/// How long a whole replacement may take.
const REPLACE_TURN_MS: u64 = REPLACE_GRACE_MS + 10_000;

/// The part of `plan_host` that khavip's dedicated loop executes.
pub fn plan_khavip(cx: &Cx<'_>) -> Plan {
    Khavip.plan(cx)
}

#[derive(Debug)]
pub(crate) struct Khavip;

impl Component for Khavip {
    fn name(&self) -> &'static str {
        ComponentName::Khavip.as_str()
    }

    fn plan(&self, cx: &Cx<'_>) -> Plan {
        let mut plan = process::keep_with(cx, spec(cx), BackoffPolicy::SHORT);
        plan.problems.extend(unusable_health_ca(cx));
        let settled = cx.runs(ComponentName::Khavip) && plan.effects.is_empty();
        if !settled {
            return plan;
        }
        let Some(vip) = &cx.facts.vip else {
            plan.status = Status::starting("it does not answer on its socket");
            return plan;
        };
        // The replacement needs a quorum, because the next khavip takes part in the lease only once its epoch is confirmed.
        let permit = (cx.facts.khavip_outdated && cx.facts.confirmed).then(|| {
            let evidence = format!("it has version {}, which is not khad's", vip.version);
            kind::ReplaceKhavip.ask(cx.gate, self.name(), &evidence)
        });
        let permit = permit.flatten().filter(|_| has_turn(cx));
        let report = cx.facts.fence_report;
        plan.status = if permit.is_some() || report != FenceReport::Sent {
            Status::starting("it is being replaced by the installed version")
        } else if vip.fed.is_empty() {
            Status::starting("it has not received its configuration yet")
        } else {
            Status::Ready
        };
        // F15: this host is silent until the next khavip runs, so no other host may rely on its fence by then.
        match (permit, report) {
            (Some(_), FenceReport::Sent) => plan.effects.push(Effect::WithholdFenceReport(true)),
            (Some(permit), FenceReport::Expired) if vip.stopped_components.is_empty() => {
                plan.effects.push(Effect::ReplaceKhavip {
                    grace_ms: REPLACE_GRACE_MS,
                    permit,
                });
                return plan;
            }
            // A new khavip arms every process of its first configuration (F7), so the fence stays lifted until it has that.
            (None, FenceReport::Withheld | FenceReport::Expired) if !vip.fed.is_empty() => {
                plan.effects.push(Effect::WithholdFenceReport(false));
            }
            _ => {}
        }
        let config = vip_config(cx);
        if vip.fed != vip_config_digest(&config) {
            plan.effects.push(Effect::PushVipConfig(Box::new(config)));
        }
        plan
    }
}

/// Every host may have been upgraded during a pause. They take turns after it, so that the VIP's lease keeps its quorum.
fn has_turn(cx: &Cx<'_>) -> bool {
    let earlier = cx.state.hosts.values().filter(|host| host.id < cx.host.id);
    let wait_ms = earlier.count() as u64 * REPLACE_TURN_MS;
    (cx.facts.paused_at_ms).is_none_or(|at_ms| cx.now_ms >= at_ms + wait_ms)
}

/// Reports a `balancer.health.caFile` that cannot be used.
fn unusable_health_ca(cx: &Cx<'_>) -> Option<Problem> {
    let ca = cx
        .facts
        .health_ca
        .as_ref()
        .filter(|ca| !ca.wrong.is_empty())?;
    let without = if ca.pem.is_empty() {
        "no backend passes its health check on this host"
    } else {
        "health checks use the file's previous content"
    };
    let text = format!("balancer.health.caFile: {}; {without}", ca.wrong);
    Some(
        Problem::new(codes::HEALTH_CA_UNUSABLE, text)
            .on(&cx.host.name)
            .fact("FILE", &cx.spec.balancer.health.ca_file),
    )
}

fn spec(cx: &Cx<'_>) -> ProcessSpec {
    ProcessSpec {
        name: ComponentName::Khavip,
        program: "khavip".to_owned(),
        args: [
            "run",
            "--run-dir",
            &cx.paths.run,
            "--socket",
            &cx.paths.vip_socket(),
        ]
        .map(str::to_owned)
        .into(),
        env: Vec::new(),
        user: None,
        bundle: None,
    }
}

/// Keeps an API client from starting while no API server is ready. It would exit repeatedly, and its restart backoff would grow.
/// On a joining host, the other hosts' API servers are ready before the client's binary has arrived, so it also waits for the bundle.
pub(crate) fn hold_without_api(cx: &Cx<'_>, component: &str, plan: Plan) -> Plan {
    if let Some(why) = crate::host::etcd::args::undetermined(cx).filter(|_| !cx.host.etcd.started) {
        return hold(cx, component, plan, why);
    }
    // The balancer needs several checks to mark a new API server healthy, but tries all backends while none is healthy. The local probe
    // is therefore sufficient, and faster.
    let own = cx
        .probe(ComponentName::KubeApiserver)
        .is_some_and(|probe| probe.ready);
    let any = cx
        .facts
        .vip
        .as_ref()
        .is_some_and(|vip| vip.backends.iter().any(|(_, healthy)| *healthy));
    if own || any {
        plan
    } else {
        hold(cx, component, plan, "no API server is ready yet".to_owned())
    }
}
