//! khavip's configuration, and when it is pushed.

use khactl_model::component::ComponentName;
use khactl_model::state::Role;
use khactl_plan::effect::Effect;
use khactl_plan::{Status, plan_khavip, vip_config, vip_config_digest};
use std::collections::BTreeSet;

use crate::fake::{FakeCluster, spec, started, status};

fn three() -> FakeCluster {
    let mut cluster = FakeCluster::new(spec("v1.20.2"));
    cluster.admit(2, Role::ControlPlane);
    cluster.admit(3, Role::Witness);
    cluster.settle(80, |_| 1);
    cluster
}

#[test]
fn it_lists_the_members_and_the_apiservers_of_voters() {
    let cluster = three();
    insta::assert_json_snapshot!(vip_config(&cluster.cx("cp1")));
}

#[test]
fn a_host_without_a_vote_in_etcd_is_no_backend() {
    let mut cluster = three();
    cluster.admit(4, Role::ControlPlane);
    let hosts: Vec<String> = vip_config(&cluster.cx("cp1"))
        .backends
        .into_iter()
        .map(|b| b.host)
        .collect();
    assert_eq!(hosts, ["cp1", "cp2"]);
}

#[test]
fn a_host_that_fails_its_own_readiness_probe_is_drained_by_every_balancer() {
    let mut cluster = three();
    for facts in cluster.facts.values_mut() {
        facts.unready = BTreeSet::from([2]);
    }
    for host in ["cp1", "cp2", "cp3"] {
        let backends = vip_config(&cluster.cx(host)).backends.into_iter();
        let drained: Vec<String> = backends
            .filter(|backend| backend.draining)
            .map(|backend| backend.host)
            .collect();
        assert_eq!(drained, ["cp2"], "at {host}");
    }
    assert!(matches!(
        &cluster.plan("cp1").effects[..],
        [Effect::PushVipConfig(_)]
    ));
}

#[test]
fn it_is_pushed_again_only_when_it_differs() {
    let mut cluster = three();
    assert!(cluster.plan("cp1").effects.is_empty());
    cluster.state.lease.epoch += 1;
    let plan = cluster.plan("cp1");
    let config = vip_config(&cluster.cx("cp1"));
    assert_eq!(
        plan.effects,
        [Effect::PushVipConfig(Box::new(config.clone()))]
    );
    assert_eq!(status(&plan, "khavip"), &Status::Ready);
    cluster
        .facts
        .get_mut("cp1")
        .unwrap()
        .vip
        .as_mut()
        .unwrap()
        .fed = vip_config_digest(&config);
    assert!(cluster.plan("cp1").effects.is_empty());
}

#[test]
fn an_unresponsive_khavip_is_left_alone_until_it_counts_as_hung() {
    const KHAVIP: ComponentName = ComponentName::Khavip;
    let mut cluster = three();
    cluster.facts.get_mut("cp1").unwrap().vip = None;
    let plan = cluster.plan("cp1");
    assert!(plan.effects.is_empty());
    assert!(matches!(status(&plan, "khavip"), Status::Starting { .. }));

    let probes = &mut cluster.facts.get_mut("cp1").unwrap().probes;
    probes.get_mut(&KHAVIP).unwrap().hung = Some("no answer".to_owned());
    let effects = plan_khavip(&cluster.cx("cp1")).effects;
    assert!(matches!(
        &effects[..],
        [Effect::StopHung { name: KHAVIP, .. }]
    ));
    cluster.carry_out("cp1", &effects[0]);
    assert_eq!(started(&cluster.plan("cp1")), [KHAVIP], "at once");
}

#[test]
fn a_restarted_khavip_waits_for_its_configuration() {
    let mut cluster = three();
    cluster.exit("cp1", ComponentName::Khavip, 0);
    cluster.pass(1);
    for effect in cluster.plan("cp1").effects {
        cluster.carry_out("cp1", &effect);
    }
    cluster.pass(1);
    let plan = cluster.plan("cp1");
    assert!(matches!(&plan.effects[..], [Effect::PushVipConfig(_)]));
    assert!(matches!(status(&plan, "khavip"), Status::Starting { .. }));
}

#[test]
fn after_a_pause_the_hosts_replace_khavip_in_turn() {
    let mut cluster = three();
    let now_ms = cluster.cx("cp1").now_ms;
    for facts in cluster.facts.values_mut() {
        (facts.khavip_outdated, facts.paused_at_ms) = (true, Some(now_ms));
    }
    let begin = |after_ms| {
        ["cp1", "cp2", "cp3"].map(|host| {
            let mut cx = cluster.cx(host);
            cx.now_ms += after_ms;
            let effects = plan_khavip(&cx).effects;
            effects.contains(&Effect::WithholdFenceReport(true))
        })
    };
    assert_eq!(begin(24_999), [true, false, false]);
    assert_eq!(begin(25_000), [true, true, false]);
    assert_eq!(begin(50_000), [true; 3]);
}

#[test]
fn an_outdated_khavip_is_replaced_with_a_quorum_once_no_host_relies_on_its_fence() {
    use khactl_model::facts::FenceReport::{Expired, Sent, Withheld};
    let mut cluster = three();
    let step = |cluster: &mut FakeCluster, report| {
        cluster.facts.get_mut("cp1").unwrap().fence_report = report;
        let plan = plan_khavip(&cluster.cx("cp1"));
        let step = match plan.effects.first() {
            Some(Effect::WithholdFenceReport(true)) => "withhold",
            Some(Effect::WithholdFenceReport(false)) => "report",
            Some(Effect::ReplaceKhavip { .. }) => "replace",
            _ => "none",
        };
        // An upgrade continues with the next host as soon as this one is ready.
        let is_ready = plan.status == Status::Ready;
        assert_eq!(is_ready, report == Sent && step == "none", "{plan:?}");
        step
    };
    let steps = |cluster: &mut FakeCluster| [Sent, Withheld, Expired].map(|it| step(cluster, it));
    let unwanted = ["none", "report", "report"];
    assert_eq!(steps(&mut cluster), unwanted);
    cluster.facts.get_mut("cp1").unwrap().khavip_outdated = true;
    assert_eq!(steps(&mut cluster), ["withhold", "none", "replace"]);
    cluster.is_paused = true;
    assert_eq!(steps(&mut cluster), unwanted);
    cluster.is_paused = false;
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.confirmed = false;
    assert_eq!(steps(&mut cluster), unwanted);
    let facts = cluster.facts.get_mut("cp1").unwrap();
    facts.vip.as_mut().unwrap().fed.clear();
    assert_eq!(step(&mut cluster, Expired), "none", "the next khavip");
}
