//! The end-to-end test `nodes::other_users` runs the policy in a real API server.

use std::net::Ipv6Addr;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regex::Regex;
use serde_json::{Value, json};

use super::*;

const MEMBER: &str = "10.77.0.11";
const VIP: &str = "10.77.0.100";

/// The API is at port 443 of the VIP, and at 6443 of the member.
fn reserved(nodes: &str) -> ReservedPorts {
    let spec = ClusterSpec::parse(&format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [{VIP}/24]}}\n  \
         balancer: {{port: 443}}\n  controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, {nodes}}}\n"
    ));
    ReservedPorts::new(&spec.unwrap(), [MEMBER.parse().unwrap()])
}

fn named(reserved: &ReservedPorts, spec: &Value, ingress: &Value) -> bool {
    let metadata = json!({"namespace": "tools", "name": "console"});
    let object = json!({"metadata": metadata, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}});
    let service: Service = serde_json::from_value(object).unwrap();
    let problems = reserved.taken_by_services([&service]);
    problems.iter().any(|it| it.text.contains("tools/console"))
}

#[test]
fn a_service_is_named_only_if_kube_proxy_redirects_a_reserved_port_of_a_member() {
    let (tainted, none) = (reserved("controlPlane: tainted"), json!([]));
    let external = |address: &str, port: u16, protocol: &str| json!({"externalIPs": [address], "ports": [{"port": port, "protocol": protocol}]});
    for (address, port, protocol, is_named) in [
        (MEMBER, 6443, "TCP", true),
        (MEMBER, 2380, "TCP", true),
        (MEMBER, 9443, "UDP", true),
        (MEMBER, 8472, "UDP", true),
        ("010.077.0.011", 9443, "TCP", true),
        ("::ffff:10.77.0.11", 10_250, "TCP", true),
        (MEMBER, 443, "TCP", false),
        (MEMBER, 6443, "UDP", false),
        ("10.77.0.111", 6443, "TCP", false),
    ] {
        let spec = external(address, port, protocol);
        assert_eq!(named(&tainted, &spec, &none), is_named, "{spec}");
    }
    for (field, value) in [("clusterIP", "None"), ("type", "ExternalName")] {
        let mut spec = external(MEMBER, 6443, "TCP");
        spec[field] = value.into();
        assert!(!named(&tainted, &spec, &none), "{spec}");
    }
    for (mode, is_named) in [("VIP", true), ("Proxy", false)] {
        let ingress = json!([{"ip": MEMBER, "ipMode": mode}]);
        let spec = external("192.0.2.1", 6443, "TCP");
        assert_eq!(named(&tainted, &spec, &ingress), is_named, "{mode}");
    }
    let node_port = json!({"ports": [{"port": 80, "nodePort": 2379, "protocol": "TCP"}]});
    assert!(named(&tainted, &node_port, &none));
    assert!(!named(&reserved("controlPlane: none"), &node_port, &none));
}

#[test]
fn a_pod_is_named_if_its_host_port_covers_an_address_at_which_that_port_is_reserved() {
    let reserved = reserved("controlPlane: tainted");
    for (port, address, host_network, is_named) in [
        (6443, "", false, true),
        (443, "", false, true),
        (443, VIP, false, true),
        (2379, "127.0.0.1", false, true),
        (9443, MEMBER, false, true),
        (443, MEMBER, false, false),
        (6443, "192.0.2.1", false, false),
        (80, "", false, false),
        (6443, "", true, false),
    ] {
        let ports = json!([{"hostPort": port, "hostIP": address, "protocol": "TCP"}]);
        let spec = json!({"hostNetwork": host_network, "containers": [{"ports": ports}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).unwrap();
        let problems = reserved.taken_by_pods(("cp1", MEMBER.parse().unwrap()), [&pod]);
        assert_eq!(problems.len(), usize::from(is_named), "{spec}");
    }
}

#[test]
fn the_policy_fails_open_and_sees_no_deletion() {
    let policy = reserved("controlPlane: tainted").policy();
    assert_eq!(policy["failurePolicy"], "Ignore");
    let rules = &policy["matchConstraints"]["resourceRules"];
    assert_eq!(rules[0]["operations"], json!(["CREATE", "UPDATE"]));
}

fn notations(address: IpAddr) -> Vec<String> {
    let long = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let [.., a, b, c, d] = long.octets();
    let padded = format!("{a:03}.{b:03}.{c}.{d:04}");
    let groups = long.segments().map(|group| format!("{group:04X}"));
    let mut all = vec![
        address.to_string(),
        long.to_string(),
        groups.join(":"),
        format!("{}:{padded}", groups[..6].join(":")),
    ];
    all.extend(address.is_ipv4().then_some(padded));
    all
}

fn address() -> impl Strategy<Value = IpAddr> {
    let group = prop_oneof![Just(0), any::<u16>()];
    let long = prop::array::uniform7(group)
        .prop_map(|[a, b, c, d, e, f, g]| Ipv6Addr::new(0xfd77, a, b, c, d, e, f, g));
    let short = prop::array::uniform4(prop_oneof![Just(0), any::<u8>()]);
    prop_oneof![short.prop_map(IpAddr::from), long.prop_map(IpAddr::from)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(12), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_notation_of_an_address_is_recognized_and_that_of_its_neighbor_is_not(own in address()) {
        let neighbor = match own {
            IpAddr::V4(it) => IpAddr::V4((it.to_bits() ^ 1).into()),
            IpAddr::V6(it) => IpAddr::V6((it.to_bits() ^ 1).into()),
        };
        let pattern = Regex::new(&format!("(?-u){}", policy::pattern(&[own]))).unwrap();
        for (address, is_own) in [(own, true), (neighbor, false)] {
            for text in notations(address) {
                prop_assert_eq!(pattern.is_match(&text), is_own, "{} {}", text, pattern);
                prop_assert_eq!(parse_address(&text), Some(address), "{}", text);
            }
        }
    }

    /// The API validates no node port of a Service of type `ExternalName`, and no port in the status.
    #[test]
    fn a_service_with_any_port_numbers_is_read(number in any::<i32>(), depth in 0..200_usize) {
        let fields = "{\"f:a\":".repeat(depth) + "{}" + &"}".repeat(depth);
        let spec = json!({"healthCheckNodePort": number, "ports": [{"port": 80, "nodePort": number}]});
        let status = json!({"loadBalancer": {"ingress": [{"ports": [{"port": number}]}]}});
        let text = format!(r#"{{"metadata": {{"managedFields": [{{"fieldsV1": {fields}}}]}}, "spec": {spec}, "status": {status}}}"#);
        let service: Service = serde_json::from_str(&text).unwrap();
        prop_assert_eq!(service.spec.ports[0].node_port, u16::try_from(number).unwrap_or(0));
    }
}
