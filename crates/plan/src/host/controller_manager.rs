//! kube-controller-manager: on every host, one of them leads. It reaches the API through this
//! host's balancer, never through the VIP.

pub(super) mod args;

use khactl_model::component::{ComponentName, HTTP2_CHECKS};
use khactl_model::state::Held;

use crate::digest::NO_STATEFUL_SETS;
use crate::effect::ProcessSpec;
use crate::host::component::{Component, Plan, hold};
use crate::host::cx::Cx;
use crate::host::khavip::hold_without_api;
use crate::host::process;
use crate::spec::pod_security::Labeling;

const NO_EVICTIONS: &str = "--controllers=-taint-eviction-controller";
/// Before Kubernetes 1.29, evictions are part of this controller, and an upgrade to 1.29 still runs such binaries.
const NO_NODE_LIFECYCLE: &str = "--controllers=-nodelifecycle";

#[derive(Debug)]
pub(crate) struct ControllerManager;

impl Component for ControllerManager {
    fn name(&self) -> &'static str {
        ComponentName::KubeControllerManager.as_str()
    }

    fn needs(&self) -> &'static [&'static str] {
        &["pki", "khavip"]
    }

    fn plan(&self, cx: &Cx<'_>) -> Plan {
        if !cx.serves_api() {
            return process::absent(cx, ComponentName::KubeControllerManager);
        }
        if let Some(plan) =
            crate::host::etcd::data::stop_client(cx, ComponentName::KubeControllerManager)
        {
            return plan;
        }
        let mut plan = process::keep_fenced(cx, spec(cx));
        if Labeling::is_awaited(cx.spec, cx.state) {
            let why = "the leader has not checked the namespaces' labels for Pod Security yet";
            plan = hold(cx, self.name(), plan, why.to_owned());
        }
        hold_without_api(cx, self.name(), plan)
    }
}

fn spec(cx: &Cx<'_>) -> ProcessSpec {
    let mut args = args::render(cx);
    if cx.unsettled_restore().is_some() {
        // The values of a repeated flag form one list, in which the first mention of a controller decides.
        args.insert(0, NO_STATEFUL_SETS.to_owned());
        // A Node whose kubelet is held looks lost, and would lose the Pods that the hold keeps.
        if !Held::nodes(cx.state).is_empty() {
            let version = cx.spec.control_plane.kubernetes_version;
            let is_separate = version.is_some_and(|version| version.minor >= 30);
            let flag = if is_separate {
                NO_EVICTIONS
            } else {
                NO_NODE_LIFECYCLE
            };
            args.insert(1, flag.to_owned());
        }
    }
    ProcessSpec {
        name: ComponentName::KubeControllerManager,
        program: "kube-controller-manager".to_owned(),
        args,
        env: HTTP2_CHECKS
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        user: ComponentName::KubeControllerManager
            .user()
            .map(str::to_owned),
        bundle: cx.bundle(ComponentName::KubeControllerManager),
    }
}
