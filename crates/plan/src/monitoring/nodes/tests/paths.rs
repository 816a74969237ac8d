use khactl_model::nodes::{PATH_SETTLE_MS, PeerPath};

use super::*;

/// The size that a path carries, and whether the underlay answers.
type Outcome = (u32, bool);

const WHOLE: Outcome = (1_450, false);
const BLOCKED: Outcome = (0, true);
const DOWN: Outcome = (0, false);

/// Every host probes cp1, and three neighbors on each side.
fn probed(nodes: u16, outcome: impl Fn(&str, &str) -> Outcome) -> World {
    let mut world = World::new("", nodes);
    let hosts: Vec<_> = world.state.nodes.records.iter().collect();
    for (own, (from, _)) in hosts.iter().enumerate() {
        let report = &mut world.facts.reports.get_mut(*from).unwrap().0;
        for (other, (to, record)) in hosts.iter().enumerate() {
            let distance = own.abs_diff(other);
            if distance > 0 && (other == 0 || distance.min(hosts.len() - distance) <= 3) {
                let (carried, underlay) = outcome(from, to);
                report.paths.push(PeerPath {
                    address: record.address,
                    mtu: 1_450,
                    carried,
                    underlay,
                });
            }
        }
    }
    world
}

fn cut_off(nodes: u16, hosts: &[&str], fault: Outcome) -> World {
    probed(nodes, |from, to| {
        if hosts.contains(&from) || hosts.contains(&to) {
            fault
        } else {
            WHOLE
        }
    })
}

/// Each problem's code, host and subject, and then the nodes that are not ready.
fn verdict(world: &World) -> String {
    let problems = world.status().0.problems.into_iter();
    let problems = problems.map(|found| format!("{}/{}/{}", found.code, found.host, found.subject));
    let nodes = world.view().list().into_iter();
    let unready = nodes.filter(|node| !node.ready && node.state == "not-ready");
    let words: Vec<_> = problems.chain(unready.map(|node| node.name)).collect();
    words.join(" ")
}

#[test]
fn the_host_whose_paths_fail_is_blamed_and_its_peers_are_not() {
    assert_eq!(verdict(&cut_off(2, &[], DOWN)), "");
    for nodes in [2, 3, 300] {
        assert_eq!(verdict(&cut_off(nodes, &["n1"], BLOCKED)), "KHA4307/n1/ n1");
        assert_eq!(verdict(&cut_off(nodes, &["cp1"], DOWN)), "KHA4308/cp1/ cp1");
    }
    assert_eq!(
        verdict(&cut_off(3, &["n2", "n3"], BLOCKED)),
        "KHA4307/n2/ KHA4307/n3/ n2 n3"
    );
}

#[test]
fn a_wrong_address_is_named_although_that_host_reaches_the_others() {
    let world = probed(2, |from, to| match (from, to) {
        (_, "n2") => DOWN,
        ("n2", _) => BLOCKED,
        _ => WHOLE,
    });
    assert_eq!(verdict(&world), "KHA4308/n2/ n2");
    let advice = world.status().0.problems.remove(0).advice;
    assert!(
        advice.contains("n2 at 10.78.0.2, set advertiseAddress"),
        "{advice}"
    );
}

#[test]
fn one_faulty_path_names_its_pair_and_the_size_that_passes() {
    let world = probed(4, |from, to| {
        if (from, to) == ("n2", "n1") {
            (1_350, false)
        } else {
            WHOLE
        }
    });
    assert_eq!(verdict(&world), "KHA4309/n1/n2 n1 n2");
    let status = world.status().0;
    assert!(status.problems[0].advice.contains("spec.nodes.mtu to 1350"));
    let network = status.pod_network.unwrap();
    assert_eq!((network.measured, network.faulty), (20, 1));
    assert_eq!(
        [&network.faults[0].from, &network.faults[0].state],
        ["n2", "mtu"]
    );
}

#[test]
fn a_fault_of_most_hosts_is_one_problem() {
    for nodes in [2, 300] {
        let status = probed(nodes, |_, _| BLOCKED).status().0;
        assert_eq!(status.problems.len(), 1);
        assert_eq!(
            [&status.problems[0].code, &status.problems[0].host],
            [codes::OVERLAY_PORT_BLOCKED, ""]
        );
        assert_eq!(status.nodes.unwrap().ready, 0);
        assert!(status.pod_network.unwrap().faults.len() <= 20);
    }
}

#[test]
fn a_host_that_does_not_probe_is_assessed_by_the_others() {
    let mut world = cut_off(2, &["n1"], BLOCKED);
    world.report().paths.clear();
    assert_eq!(verdict(&world), "KHA4307/n1/ n1");
}

#[test]
fn a_host_that_is_absent_or_starting_is_no_fault_of_the_network() {
    let changes: [fn(&mut World); 6] = [
        |w| w.facts.reports.get_mut("n1").unwrap().1 = BOOT_MS - PATH_SETTLE_MS,
        |w| w.report().healthy = false,
        |w| w.report().paths = vec![PeerPath::unmeasured([10, 78, 0, 0].into())],
        |w| w.reboot("n1", WALL_MS),
        |w| w.mark("n1"),
        |w| w.record().stopping = true,
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let mut world = cut_off(2, &["n1"], DOWN);
        let earlier = world.status().0.problems.remove(0);
        change(&mut world);
        assert!(!verdict(&world).contains("KHA43"), "{index}");
        // Its alert stays while the fault may persist unseen.
        assert_eq!(world.status().1.covers(&earlier), index >= 4, "{index}");
    }
}

#[test]
fn a_host_whose_own_probes_fail_wrongly_raises_no_problem() {
    let world = probed(4, |from, _| if from == "n1" { DOWN } else { WHOLE });
    assert_eq!(verdict(&world), "");
}

#[test]
fn only_a_minority_whose_pod_network_carries_nothing_is_tainted_until_it_recovers() {
    let tainted = |mut world: World| {
        world.state.feature_level = khactl_model::state::SUPPORTED_LEVEL;
        Vec::from_iter(world.view().network_down()).join(" ")
    };
    assert_eq!(tainted(cut_off(2, &["n1"], BLOCKED)), "n1");
    assert_eq!(tainted(cut_off(2, &["n1"], (1_400, false))), "");
    assert_eq!(tainted(cut_off(1, &["n1"], BLOCKED)), "");
    assert_eq!(tainted(cut_off(3, &["n1", "n2"], BLOCKED)), "");
    assert_eq!(tainted(probed(9, |_, _| BLOCKED)), "");
    assert!(
        cut_off(2, &["n1"], BLOCKED)
            .view()
            .network_down()
            .is_empty()
    );

    let marked = |mut world: World| {
        let managed = (
            "khactl.io/managed".into(),
            format!("zone,{NETWORK_DOWN_TAINT}"),
        );
        world.object("n1").annotations = [managed].into();
        world
    };
    assert_eq!(tainted(marked(cut_off(2, &[], BLOCKED))), "");
    let mut new_leader = marked(cut_off(2, &[], BLOCKED));
    new_leader.facts.reports.clear();
    assert_eq!(tainted(new_leader), "n1");
}
