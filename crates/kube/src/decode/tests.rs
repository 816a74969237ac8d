//! Lists with odd objects, through the functions that khad calls. The end-to-end test `nodes::other_users` shows that a real API server
//! accepts each kind of value.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::managed_node::ManagedNode;
use crate::pod_readiness::{self, EndpointSlice};
use crate::{Api, check, drain, fake, fencing, node};

const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/pods";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/web/endpointslices";

/// As Go prints a time: with a sign, or with more than four digits, if the year needs that.
fn time() -> impl Strategy<Value = Value> {
    let year = prop_oneof![-3..3_i64, 1969..2100_i64, 9998..10_002_i64, 0..1_i64 << 38];
    let rest = prop::sample::select(vec!["01-01T00:00:00", "12-31T23:59:59"]);
    let text = (year, rest).prop_map(|(year, rest)| {
        let sign = if year < 0 { "-" } else { "" };
        json!(format!("{sign}{:04}-{rest}Z", year.abs()))
    });
    prop_oneof![1 => Just(Value::Null), 5 => text]
}

fn metadata() -> impl Strategy<Value = Value> {
    (time(), time(), any::<i64>(), 0..200_usize, ".{0,8}").prop_map(
        |(created, deleted, grace_s, depth, text)| {
            let fields = (0..depth).fold(json!({}), |inner, _| json!({"f:a": inner}));
            json!({
                "namespace": "web", "creationTimestamp": created, "deletionTimestamp": deleted,
                "deletionGracePeriodSeconds": grace_s, "annotations": {"fieldsV1": text},
                "managedFields": [{"manager": text, "fieldsV1": fields}],
            })
        },
    )
}

/// It has the fields of a Node, a Pod and an EndpointSlice, and is ready.
fn accepted_object() -> impl Strategy<Value = Value> {
    (metadata(), time(), time(), any::<i32>(), ".{0,8}").prop_map(
        |(metadata, changed, started, number, text)| {
            json!({
                "metadata": metadata,
                "spec": {"taints": [{"key": "a", "timeAdded": started}], "podCIDRs": [text]},
                "status": {
                    "phase": text,
                    "conditions": [
                        {"type": "Ready", "status": "True", "lastTransitionTime": started},
                        {"type": text, "status": text, "lastTransitionTime": changed},
                    ],
                    "addresses": [{"type": text, "address": text}],
                },
                "endpoints": null,
                "ports": [{"port": number}],
            })
        },
    )
}

fn serve(objects: &[Value]) -> Api {
    let (api, server) = fake::start();
    let mut items = objects.to_vec();
    for (index, item) in items.iter_mut().enumerate() {
        item["metadata"]["name"] = format!("o{index}").into();
        item["metadata"]["uid"] = format!("o{index}").into();
    }
    for (path, kind) in [(NODES, "Node"), (PODS, "Pod"), (SLICES, "EndpointSlice")] {
        let list = json!({"kind": format!("{kind}List"), "items": items});
        server.lock().unwrap().put(path, list);
    }
    api
}

/// The length of every list, whether each Node is ready, and what was unreadable.
fn read_all(objects: &[Value]) -> (Vec<usize>, Vec<bool>, BTreeMap<String, Vec<String>>) {
    let read = async {
        let api = &serve(objects);
        drain::pods_on(api, "n1").await?;
        pod_readiness::Pod::ready_on(api, "n1").await?;
        let managed = ManagedNode::list(api).await?;
        let nodes = node::list(api).await?;
        let lengths = vec![
            nodes.len(),
            managed.len(),
            fencing::pod_uids(api, "n1").await?.len(),
            EndpointSlice::list(api, "web").await?.len(),
            check::list::<Value>(api, PODS).await?.len(),
        ];
        let ready = nodes.iter().map(node::Node::is_ready).collect();
        Ok::<_, ApiError>((lengths, ready, api.take_unreadable()))
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .enable_all()
        .build()
        .unwrap()
        .block_on(read)
        .unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(12), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_value_that_the_api_accepts_is_read(objects in prop::collection::vec(accepted_object(), 1..4)) {
        let (lengths, ready, unreadable) = read_all(&objects);
        prop_assert_eq!(lengths, vec![objects.len(); 5]);
        prop_assert_eq!(ready, vec![true; objects.len()]);
        prop_assert!(unreadable.values().all(Vec::is_empty), "{unreadable:?}");
    }

    #[test]
    fn an_unreadable_field_is_named_and_its_object_stays_in_the_list(
        mut objects in prop::collection::vec(accepted_object(), 3),
        odd in 0..3_usize,
        field in prop::sample::select(vec!["status.conditions", "status.addresses", "spec.taints", "metadata.creationTimestamp"]),
        value in prop::sample::select(vec![json!(7), json!("soon"), json!({"a": []})]),
    ) {
        let (section, name) = field.split_once('.').unwrap();
        objects[odd][section][name] = value;
        let (lengths, ready, unreadable) = read_all(&objects);
        prop_assert_eq!(lengths, vec![3; 5]);
        for (index, is_ready) in ready.into_iter().enumerate() {
            prop_assert_eq!(is_ready, index != odd || field != "status.conditions");
        }
        prop_assert_eq!(&unreadable[NODES], &[format!("{field} of the Node web/o{odd}")]);
    }
}

#[test]
fn only_a_field_set_that_the_parser_refuses_is_emptied() {
    let deep = "[".repeat(120) + &"]".repeat(120);
    for odd in ["{\"a\":1e999}", "{\"\\ud800\":{}}", &deep] {
        let (open, close) = ("[".repeat(10), "]".repeat(10));
        let text =
            format!(r#"{open}{{"fieldsV1":{odd},"b":{{"fieldsV1":{{"f:c":{{}}}}}}}}{close}"#);
        let parsed: Value = parse(&text).unwrap();
        assert_eq!(
            parsed.pointer(&"/0".repeat(10)),
            Some(&json!({"fieldsV1": {}, "b": {"fieldsV1": {"f:c": {}}}}))
        );
    }
}

#[test]
fn an_object_of_which_nothing_can_be_read_fails_its_list_by_name() {
    let text = r#"{"kind": "NodeList", "items": [{"metadata": {"name": "n1"}}]}"#;
    let error = page::<u8>(text, &mut Vec::new()).err().unwrap();
    assert_eq!(error.to_string(), "khactl cannot read the Node n1");
}
