//! kube-apiserver. It uses only the local etcd member, and starts only when that is a voter and recorded as started. This ensures that
//! losing the data directory cannot drop acknowledged writes undetected.

pub(super) mod args;

use khactl_model::component::ComponentName;
use khactl_model::state::EtcdStage;

use crate::effect::ProcessSpec;
use crate::host::component::{Component, Plan, hold};
use crate::host::cx::Cx;
use crate::host::process;

#[derive(Debug)]
pub(crate) struct Apiserver;

impl Component for Apiserver {
    fn name(&self) -> &'static str {
        ComponentName::KubeApiserver.as_str()
    }

    fn needs(&self) -> &'static [&'static str] {
        &["pki", "etcd"]
    }

    fn plan(&self, cx: &Cx<'_>) -> Plan {
        if !cx.serves_api() {
            return process::absent(cx, ComponentName::KubeApiserver);
        }
        if let Some(plan) = crate::host::etcd::data::stop_client(cx, ComponentName::KubeApiserver) {
            return plan;
        }
        if let Some(plan) = crate::host::etcd::data::stop_for_defragmentation(cx) {
            return plan;
        }
        let plan = process::keep(cx, spec(cx));
        let member = &cx.host.etcd;
        if member.stage != EtcdStage::Voter || !member.started {
            let why =
                "this host's etcd member is not a voter yet, or has never been ready".to_owned();
            return hold(cx, self.name(), plan, why);
        }
        plan
    }
}

fn spec(cx: &Cx<'_>) -> ProcessSpec {
    ProcessSpec {
        name: ComponentName::KubeApiserver,
        program: "kube-apiserver".to_owned(),
        args: args::render(cx),
        env: Vec::new(),
        user: ComponentName::KubeApiserver.user().map(str::to_owned),
        bundle: cx.bundle(ComponentName::KubeApiserver),
    }
}
