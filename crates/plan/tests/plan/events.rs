//! How `khactl events` displays the audit trail.

use khactl_model::command::{ChangeFiles, Command, Entry, Recover, SealedSecret};
use khactl_model::state::{AuditEntry, ClusterState};

/// The message of the event that a successful `command` produces.
fn displayed(command: Command) -> String {
    let entry = Entry {
        at_ms: 1,
        actor: "root".to_owned(),
        command,
    };
    let mut state = ClusterState::default();
    state.audit.extend(AuditEntry::of(&entry, &Ok(0)));
    khactl_plan::monitoring::events::of_state(&state)
        .remove(0)
        .message
}

#[test]
fn stored_audit_text_is_reworded_for_display() {
    let arguments = |why: &str| Command::ChangeArguments {
        based_on: 4,
        yaml: String::new(),
        why: why.to_owned(),
    };
    assert_eq!(
        displayed(arguments("")),
        "change the spec of revision 4, including component arguments: ok"
    );
    assert_eq!(
        displayed(arguments("etcd did not start")),
        "roll back the arguments: etcd did not start: ok"
    );
    assert_eq!(
        displayed(Command::ChangeFiles(ChangeFiles {
            based_on: 4,
            yaml: String::new(),
            added: Vec::new(),
            kept: Vec::new(),
        })),
        "change the spec of revision 4, including files: ok"
    );
    assert_eq!(
        displayed(Command::Recover(Recover {
            host_id: 2,
            lease_key: SealedSecret {
                name: "lease-key".to_owned(),
                sealed: vec![4],
                public_pem: String::new(),
            },
        })),
        "host id 2 is recovered as the only member: ok"
    );
}
