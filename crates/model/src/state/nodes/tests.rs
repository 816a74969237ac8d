use khactl_errors::codes;

use super::{RecordCommand, TurnCommand};
use crate::command::{AddToken, AdmitHost, Command, Entry, OperationKind};
use crate::state::{ClusterState, Role};

fn apply(state: &mut ClusterState, command: impl Into<Command>) -> Result<u64, &'static str> {
    let entry = Entry {
        actor: "root@cp1".into(),
        at_ms: 0,
        command: command.into(),
    };
    state.apply(&entry).map_err(|refused| refused.code)
}

fn admit(name: &str, octet: u8, key_pin: &str) -> RecordCommand {
    RecordCommand::Admit {
        token_id: "nodes0".into(),
        name: name.into(),
        address: [10, 77, 0, octet].into(),
        key_pin: key_pin.into(),
    }
}

/// `n1` and `n2`, and a token with one use left.
fn two_nodes() -> ClusterState {
    let mut state = ClusterState::default();
    let token = AddToken {
        id: "nodes0".into(),
        secret_hash: vec![1],
        role: Role::Node,
        host_name: None,
        expires_at_ms: 1_000,
        uses: 3,
    };
    apply(&mut state, Command::AddToken(token)).unwrap();
    apply(&mut state, admit("n1", 1, "a")).unwrap();
    apply(&mut state, admit("n2", 2, "b")).unwrap();
    state
}

#[test]
fn a_node_cannot_take_the_name_address_or_range_of_another() {
    let mut state = two_nodes();
    for (command, outcome) in [
        (admit("n1", 3, "b"), Err(codes::HOST_NAME_TAKEN)),
        (admit("n2", 1, "b"), Err(codes::HOST_ADDRESS_TAKEN)),
        (admit("n2", 3, "b"), Ok(0)),
        (admit("n2", 3, "b"), Ok(0)),
        (admit("n2", 4, "b"), Err(codes::TOKEN_USED_UP)),
    ] {
        assert_eq!(apply(&mut state, command), outcome);
    }
    let set = |name: &str, range: &str| RecordCommand::SetPodCidrs {
        name: name.into(),
        pod_cidrs: vec![range.parse().unwrap()],
    };
    apply(&mut state, set("n1", "10.244.1.0/24")).unwrap();
    assert!(apply(&mut state, set("n2", "10.244.1.128/25")).is_err());
}

#[test]
fn a_node_token_admits_no_member() {
    let host = AdmitHost {
        token_id: "nodes0".into(),
        host_name: "cp2".into(),
        address: [10, 77, 0, 12].into(),
        key_pin: "c".into(),
    };
    assert_eq!(
        apply(&mut two_nodes(), Command::AdmitHost(host)),
        Err(codes::TOKEN_UNKNOWN)
    );
}

#[test]
fn turns_are_limited_and_end_with_their_node() {
    let mut state = two_nodes();
    let start = Command::StartOperation {
        kind: OperationKind::Restart,
        host_name: String::new(),
    };
    let operation = apply(&mut state, start).unwrap();
    let begin = |name: &str| TurnCommand::Begin {
        operation,
        name: name.into(),
        limit: 1,
    };
    apply(&mut state, begin("n1")).unwrap();
    assert!(apply(&mut state, begin("n2")).is_err());
    apply(&mut state, RecordCommand::Remove { name: "n1".into() }).unwrap();
    apply(&mut state, begin("n2")).unwrap();
    assert!(state.node_turn("n2").is_some() && state.node_with_key("n1", "a").is_none());
}

#[test]
fn a_restore_is_noted_only_in_a_cluster_with_nodes() {
    for (mut state, noted) in [(ClusterState::default(), None), (two_nodes(), Some(7))] {
        state.nodes.note_restore(7);
        assert_eq!(state.nodes.last_restore, noted);
    }
}

#[test]
fn a_backup_carries_the_maintenance_of_nodes_only() {
    let mut state = two_nodes();
    state.nodes.maintenance = [("cp1".into(), 0), ("n2".into(), 0)].into();
    assert_eq!(state.restorable_maintenance(), ["n2"]);
}
