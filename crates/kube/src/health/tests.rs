use serde_json::json;

use super::*;
use crate::fixtures::{node, spec, state};

const HOOKS: &str = "/apis/admissionregistration.k8s.io/v1";

/// A cluster with one webhook, whose Service and Pod are at these ports of loopback.
fn cluster(policy: &str, ready: bool, [service_port, pod_port]: [u16; 2]) -> Api {
    let (api, server) = crate::fake::start();
    let service = json!({"namespace": "ns", "name": "hook", "port": service_port});
    let webhook = json!({"failurePolicy": policy, "clientConfig": {"service": service}});
    let slice = json!({"ports": [{"port": pod_port}], "endpoints": [{"addresses": ["127.0.0.1"], "conditions": {"ready": ready}}]});
    let mut server = server.lock().unwrap();
    for (path, items) in [
        (API_SERVICES.to_owned(), json!([])),
        (format!("{HOOKS}/mutatingwebhookconfigurations"), json!([])),
        (
            format!("{HOOKS}/validatingwebhookconfigurations"),
            json!([{"metadata": {"name": "policy"}, "webhooks": [webhook, webhook]}]),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/ns/endpointslices".to_owned(),
            json!([slice]),
        ),
    ] {
        server.put(&path, json!({"items": items}));
    }
    server.put(
        "/api/v1/namespaces/ns/services/hook",
        json!({"spec": {"clusterIP": "127.0.0.1", "ports": [{"port": service_port}]}}),
    );
    api
}

fn codes(findings: Result<Vec<Problem>, ApiError>) -> Vec<String> {
    findings
        .unwrap()
        .into_iter()
        .map(|problem| problem.code)
        .collect()
}

#[tokio::test]
async fn only_a_fail_closed_webhook_without_a_ready_endpoint_is_a_problem() {
    assert_eq!(
        codes(check_cluster(&cluster("Fail", false, [443; 2])).await),
        ["KHA3201"]
    );
    assert_eq!(
        codes(check_cluster(&cluster("Ignore", false, [443; 2])).await),
        [""; 0]
    );
    assert_eq!(
        codes(check_cluster(&cluster("Fail", true, [443; 2])).await),
        [""; 0]
    );
}

#[tokio::test]
async fn a_host_connects_to_the_service_or_with_aggregator_routing_to_a_pod() {
    let pod = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // Bound and not listening: the port stays ours, and refuses connections.
    let service = tokio::net::TcpSocket::new_v4().unwrap();
    service.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let ports = [
        service.local_addr().unwrap().port(),
        pod.local_addr().unwrap().port(),
    ];
    let api = cluster("Fail", true, ports);
    assert_eq!(codes(check_host(&api, "cp1", false).await), ["KHA3202"]);
    assert_eq!(codes(check_host(&api, "cp1", true).await), [""; 0]);
    assert_eq!(
        codes(check_host(&cluster("Fail", false, ports), "cp1", false).await),
        [""; 0]
    );
}

#[test]
fn an_unavailable_api_service_is_reported_from_its_second_check_on() {
    let service = |available: &str, backend: Value| {
        let conditions =
            [json!({"type": "Available", "status": available, "reason": "FailedDiscoveryCheck"})];
        unavailable(
            &json!({"metadata": {"name": "v1.metrics"}, "spec": {"service": backend}, "status": {"conditions": conditions}}),
        )
    };
    let backend = json!({"namespace": "ns", "name": "metrics"});
    assert_eq!(service("True", backend.clone()), None);
    assert_eq!(service("False", Value::Null), None);
    let found = service("False", backend).unwrap();
    let mut debounce = Debounce::default();
    let counts = [true, true, false, true].map(|fails| {
        debounce
            .confirm(fails.then(|| found.clone()).into_iter().collect())
            .map(|confirmed| confirmed.len())
    });
    assert_eq!(counts, [None, Some(1), Some(0), Some(0)]);
}

#[test]
fn a_host_that_is_no_ready_node_gets_an_advisory_once_there_are_nodes() {
    let plain = spec("v1.34.3", "", "");
    let routed = spec(
        "v1.34.3",
        "apiServer: {extraArgs: {enable-aggregator-routing: 'true'}}",
        "",
    );
    let managed = spec("v1.34.3", "", "nodes: {bundle: /n}");
    let state = state(&plain);
    let worker = node("w1", &[], "True");
    for (spec, nodes, count) in [
        (&plain, vec![], 0),
        (&plain, vec![worker.clone()], 1),
        (&plain, vec![node("cp1", &[], "Unknown")], 1),
        (
            &plain,
            vec![node("cp1.example.org", &["10.0.0.11"], "True")],
            0,
        ),
        (&managed, vec![worker.clone()], 0),
        (&routed, vec![worker], 0),
    ] {
        assert_eq!(
            hosts_without_node(spec, state.hosts.values(), &nodes).len(),
            count,
            "{nodes:?}"
        );
    }
}

#[test]
fn a_spec_that_drops_node_restriction_or_lacks_addons_gets_an_advisory() {
    let plugins = |list: &str| {
        spec(
            "v1.34.3",
            &format!("apiServer: {{extraArgs: {{enable-admission-plugins: '{list}'}}}}"),
            "",
        )
    };
    assert!(node_restriction_dropped(&plugins("AlwaysPullImages")).is_some());
    assert_eq!(
        node_restriction_dropped(&plugins("AlwaysPullImages,NodeRestriction")),
        None
    );
    assert_eq!(node_restriction_dropped(&spec("v1.34.3", "", "")), None);
    let new = plugins("AlwaysPullImages").for_new_cluster();
    assert_eq!(node_restriction_dropped(&new), None);
    assert!(no_addons(&spec("v1.34.3", "", "")).is_some());
    assert_eq!(
        no_addons(&spec("v1.34.3", "", "addons: {coredns: {enabled: false}}")),
        None
    );
}
