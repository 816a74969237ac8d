//! The removal of a host that may still run stateful Pods.

use khactl_errors::codes;
use khactl_model::command::Command;
use khactl_model::state::{RecordCommand, SealedSecret};
use khactl_plan::nodes::fencing::restore::CatchUp;
use khactl_plan::nodes::unfenced::{Risk, check_name, is_unfenced, note_name};
use khactl_plan::nodes::{RemovedNodes, needs_fresh_objects};

use super::Leader;

fn set_note(leader: &mut Leader, name: &str, sealed: &[u8]) {
    leader.apply(Command::SetSecret(SealedSecret {
        name: note_name(name),
        sealed: sealed.to_vec(),
        public_pem: String::new(),
    }));
}

fn remove(leader: &mut Leader, name: &str) {
    let name = name.to_owned();
    leader.apply(RecordCommand::Remove { name });
}

#[test]
fn only_force_removes_a_host_that_may_run_a_stateful_pod() {
    let db = || Some(Risk::Pods("a/db-0".to_owned()));
    for (pods, restored, has_reported, expected, needs_force) in [
        (Some(""), false, false, None, false),
        (Some("a/db-0"), false, true, db(), true),
        (Some(""), true, true, None, false),
        (Some(""), true, false, Some(Risk::Restored), true),
        (None, true, false, Some(Risk::Restored), true),
        // A list that fails is no evidence that there are no Pods.
        (None, false, false, Some(Risk::Unknown), false),
    ] {
        let mut leader = Leader::new(false);
        if restored {
            leader.restore();
        }
        let risk = Risk::of(&leader.state, pods.map(str::to_owned), has_reported);
        assert_eq!(risk, expected);
        let refused = |force| risk.as_ref()?.check(&leader.state, "n1", force).err();
        assert_eq!(
            (refused(false).is_some(), refused(true)),
            (needs_force, None)
        );
    }
}

#[test]
fn the_note_takes_effect_with_the_removal_and_until_it_is_deleted() {
    let mut leader = Leader::new(false);
    let progress = CatchUp::new(leader.restore(), &leader.view());
    set_note(&mut leader, "n1", b"x");
    assert!(!is_unfenced(&leader.state, "n1"));

    remove(&mut leader, "n1");
    remove(&mut leader, "n2");
    let refused = check_name(&leader.state, "n1").unwrap_err();
    assert_eq!(refused.code, codes::REMOVED_UNFENCED);
    assert!(check_name(&leader.state, "n2").is_ok());
    assert_eq!(progress.behind(&leader.view()), ["n3", "n1"]);

    set_note(&mut leader, "n1", b"");
    assert!(check_name(&leader.state, "n1").is_ok());
    assert_eq!(progress.behind(&leader.view()), ["n3"]);
}

#[test]
fn the_leader_stops_polling_quickly_once_an_unfenced_kubelet_is_locked_out() {
    let mut leader = Leader::new(false);
    let hurries = |it: &Leader| needs_fresh_objects(&it.spec, &it.state, &it.facts, 0);
    set_note(&mut leader, "n1", b"x");
    remove(&mut leader, "n1");
    assert!(hurries(&leader));
    leader.apply(super::note(&RemovedNodes {
        generation: 0,
        names: [("n1".to_owned(), 1)].into(),
    }));
    assert!(!hurries(&leader));
    set_note(&mut leader, "n1", b"");
    assert!(hurries(&leader));
}

#[test]
fn unfenced_hosts_leave_room_for_other_secrets() {
    let mut leader = Leader::new(false);
    for number in 0..16 {
        assert!(Risk::Unknown.check(&leader.state, "n1", true).is_ok());
        let name = format!("old{number}");
        set_note(&mut leader, &name, b"x");
        leader.state.nodes.removed.insert(name);
    }
    assert!(Risk::Unknown.check(&leader.state, "n1", true).is_err());
}
