//! khanode reads the directory of a released version without loss.
//! `crates/agent/tests/released/README.md` describes how the fixtures were made.

#[path = "../../agent/tests/released/fixture.rs"]
mod fixture;

use std::collections::BTreeMap;

use khactl_host::process::ProcessName;
use khactl_pki::{CertFacts, is_signed_by};
use khactl_plan::node_host::Selection;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::fixture::{assert_lossless, json_in, unpack};
use crate::config::Config;
use crate::state::{MEMBERSHIP, Node, PEERS};
use crate::{automation, credentials, runtime, saved_images, settings};

#[tokio::test]
async fn the_directory_of_a_released_version_is_read_whole() {
    for commit in ["82c9cdbb", "161d3b75"] {
        let root = unpack(commit);
        std::fs::rename(root.path().join("node"), root.path().join("data")).unwrap();
        let node = Node::new(Config::below(root.path()));
        assert!(node.local_report().problems.is_empty(), "{commit}");
        assert_lossless(&node.current(), &node.config.data(MEMBERSHIP));
        assert_lossless(&*node.peers.borrow(), &node.config.data(PEERS));
        assert_loads::<Selection>(&node, runtime::ACTIVE);
        assert_loads::<automation::Stored>(&node, automation::FILE);
        assert_loads::<settings::Undo>(&node, settings::UNDO);
        assert_loads::<BTreeMap<String, saved_images::Descriptor>>(&node, saved_images::INDEX);
        assert_keeps_its_identity(&node);

        let names = [ProcessName::Containerd, ProcessName::Kubelet];
        let records =
            names.map(|name| json_in(&node.config.data(&format!("processes/{name}.json"))));
        let processes = node.processes().await.unwrap();
        for (name, record) in names.into_iter().zip(records) {
            assert_eq!(processes.fact(name).unwrap().digest, record["digest"]);
        }
    }
}

#[track_caller]
fn assert_loads<T: Default + DeserializeOwned + Serialize>(node: &Node, name: &str) {
    assert_lossless(&node.load::<T>(name).unwrap(), &node.config.data(name));
}

/// The dates are not checked, because the certificates expire.
fn assert_keeps_its_identity(node: &Node) {
    let trust = node.current().desired.trust;
    let agent = node.read(credentials::AGENT_CERT);
    assert!(is_signed_by(&agent, &trust.agent_ca_pem));
    let key = credentials::key(node).unwrap();
    assert_eq!(CertFacts::from_pem(&agent).unwrap().pin, key.pin());
    let kubelet = node.read(credentials::KUBELET_PEM);
    assert!(is_signed_by(&kubelet, &trust.kubernetes_ca_pem));
    assert!(!credentials::lacks_key(&kubelet));
}
