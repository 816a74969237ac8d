//! Combines the plans of a host's components, in dependency order.
//!
//! A component whose dependencies are not ready is not started. One that already runs is not stopped: a brief etcd outage must not stop
//! the API server.

use khactl_model::component::ComponentName;
use khactl_model::status::Problem;

use crate::effect::Effect;
use crate::host::component::{Component, Status, hold};
use crate::host::cx::Cx;
use crate::host::registry::components;

/// The effects for a host, and the status of its components.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPlan {
    /// In execution order.
    pub effects: Vec<Effect>,
    /// Every registered component, in dependency order.
    pub components: Vec<(&'static str, Status)>,
    /// Plan again at this time at the latest, in milliseconds of CLOCK_BOOTTIME.
    pub wake: Option<u64>,
    pub problems: Vec<Problem>,
    /// The components that wait for this host's turn to restart.
    pub outdated: Vec<ComponentName>,
}

/// Plans all components of this host.
pub fn plan_host(cx: &Cx<'_>) -> HostPlan {
    plan_components(cx, components())
}

fn plan_components(cx: &Cx<'_>, components: &[&dyn Component]) -> HostPlan {
    let mut host = HostPlan::default();
    let mut left: Vec<&dyn Component> = components.to_vec();
    while !left.is_empty() {
        let known = |name: &str| host.components.iter().any(|(other, _)| *other == name);
        let next = left
            .iter()
            .position(|component| component.needs().iter().all(|need| known(need)))
            // In a dependency cycle no component becomes ready, so the order does not matter.
            .unwrap_or(0);
        let component = left.remove(next);
        let plan = component.plan(cx);
        let plan = match unmet_need(component, &host.components) {
            Some(why) => hold(cx, component.name(), plan, why),
            None => plan,
        };
        host.effects.extend(plan.effects);
        host.components.push((component.name(), plan.status));
        host.wake = [host.wake, plan.wake].into_iter().flatten().min();
        host.problems.extend(plan.problems);
        host.outdated
            .extend(ComponentName::parse(component.name()).filter(|_| plan.outdated));
    }
    // Stop hung processes first: that takes a second, while replacing a process may take fifteen.
    host.effects
        .sort_by_key(|effect| !matches!(effect, Effect::StopHung { .. }));
    host
}

fn unmet_need(component: &dyn Component, planned: &[(&'static str, Status)]) -> Option<String> {
    component.needs().iter().find_map(|need| {
        let status = planned
            .iter()
            .find(|(name, _)| name == need)
            .map(|(_, s)| s);
        match status {
            Some(Status::Ready) => None,
            Some(other) if !other.why().is_empty() => {
                Some(format!("{need} is not ready: {}", other.why()))
            }
            _ => Some(format!("{need} is not ready")),
        }
    })
}
