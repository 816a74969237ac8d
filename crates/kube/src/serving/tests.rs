use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use khactl_model::state::{Key, NodeRecord, SealedCa, SpecRevision};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair, SanType};

use super::decide::validate;
use super::*;
use crate::fixtures::{node, spec, state};

fn reserved() -> Reserved {
    let sans = "apiServer: {extraSans: [extra.example.org, 192.0.2.9, '*.api.example.org', cp1]}";
    let networks = "network: {podCidr: '10.244.0.0/16,fd00:244::/56', serviceCidr: '10.96.0.0/12,fd00:96::/112'}";
    let mut state = state(&spec("v1.34.3", sans, "endpoint: old.example.org"));
    let spec = spec(
        "v1.34.3",
        sans,
        &format!("endpoint: k8s.example.org\n  {networks}"),
    );
    state.specs.push(SpecRevision {
        revision: 2,
        yaml: spec.to_yaml().into(),
        actor: String::new(),
        at_ms: 0,
    });
    let record = NodeRecord {
        address: [10, 0, 0, 71].into(),
        key_pin: String::new(),
        pod_cidrs: Vec::new(),
        admitted_at_ms: 0,
        stopping: false,
    };
    state.nodes.records.insert("n71".to_owned(), record);
    Reserved::new(&spec, &state)
}

fn request_with(name: &str, sans: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Value {
    let mut params =
        CertificateParams::new(sans.iter().map(|san| (*san).to_owned()).collect::<Vec<_>>())
            .unwrap();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::OrganizationName, "system:nodes");
    params
        .distinguished_name
        .push(DnType::CommonName, format!("system:node:{name}"));
    change(&mut params);
    let pem = params
        .serialize_request(&KeyPair::generate().unwrap())
        .unwrap()
        .pem()
        .unwrap();
    json!({"spec": {
        "signerName": SIGNER,
        "username": format!("system:node:{name}"),
        "groups": ["system:nodes", "system:authenticated"],
        "usages": ["digital signature", "server auth"],
        "request": STANDARD.encode(pem),
    }})
}

/// A kubelet that has written all that it asks for into its Node.
fn claim(name: &str, sans: &[&str]) -> Result<(), String> {
    let nodes = [
        node(name, sans, "True"),
        node("w2", &["10.0.0.22", "w2.example.org"], "True"),
    ];
    validate(&request_with(name, sans, |_| {}), &nodes, &reserved())
}

#[test]
fn a_recorded_node_gets_only_its_recorded_name_and_address() {
    let labels = json!({node::SECOND_ADDRESS: "fd000000000000000000000000000071"});
    for (second, approved) in [("fd00::71", true), ("fd00::72", false)] {
        let sans = ["n71", "10.0.0.71", second];
        let addresses = sans.map(|address| json!({"address": address}));
        let object = json!({"metadata": {"name": "n71", "labels": labels}, "status": {"addresses": addresses}});
        let nodes = [serde_json::from_value(object).unwrap()];
        assert_eq!(
            validate(&request_with("n71", &sans, |_| {}), &nodes, &reserved()).is_ok(),
            approved
        );
    }
    for (name, san, why) in [
        ("n71", "10.0.0.72", "joined with"),
        ("n71", "fd00::71", "second address"),
        ("n71", "db.example.org", "joined with"),
        ("w1", "10.0.0.71", "the node n71"),
        ("w1", "N71", "the node n71"),
    ] {
        assert!(claim(name, &[san]).unwrap_err().contains(why), "{san}");
    }
}

#[test]
fn only_listed_names_and_addresses_are_approved() {
    let spec = spec(
        "v1.34.3",
        "",
        "servingCertificates: {names: ['w*', '*.nodes.example.org'], addresses: [10.0.0.0/24]}",
    );
    let reserved = Reserved::new(&spec, &state(&spec));
    let ask = |san: &str| {
        validate(
            &request_with("w1", &["w1", san], |_| {}),
            &[node("w1", &["w1", san], "True")],
            &reserved,
        )
    };
    for san in ["10.0.0.21", "W1.nodes.example.org"] {
        assert_eq!(ask(san), Ok(()));
    }
    for san in [
        "www.example.org",
        "nodes.example.org",
        "a.b.nodes.example.org",
        "10.0.1.21",
        "fd00::21",
    ] {
        assert!(
            ask(san).unwrap_err().contains("spec.servingCertificates"),
            "{san}"
        );
    }
    assert!(ask("10.0.0.11").unwrap_err().contains("control-plane host"));
}

fn certificate(subject: &str, issuer: &str) -> String {
    let named = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let key = KeyPair::generate().unwrap();
    let issuer = Issuer::new(named(issuer), &key);
    named(subject).signed_by(&key, &issuer).unwrap().pem()
}

#[test]
fn a_chain_needs_an_allow_list_and_only_its_issuers_are_distrusted() {
    let pems = [
        certificate("ca", "mid"),
        certificate("mid", "root"),
        certificate("root", "root"),
        certificate("kubernetes", "kubernetes"),
        certificate("kubernetes", "kubernetes"),
    ];
    let [ca, mid, root, old, new] = pems.each_ref().map(String::as_str);
    let spec = spec("v1.34.3", "", "");
    let mut state = state(&spec);
    for (file, trusted, approved) in [
        (vec![ca, mid, root], vec![ca], false),
        (vec![ca, root, old, mid], vec![ca, old], false),
        (vec![ca], vec![ca], false),
        (vec![new, old, root], vec![new, old, root], true),
    ] {
        let stored = SealedCa {
            name: Key::Kubernetes.name().to_owned(),
            certificate_pem: file.concat(),
            sealed_key: Vec::new(),
        };
        state.authorities.insert(stored.name.clone(), stored);
        assert_eq!(state.trusted_pem(Key::Kubernetes), Some(trusted.concat()));
        let answer = validate(
            &request_with("w1", &["w1"], |_| {}),
            &[node("w1", &["w1"], "True")],
            &Reserved::new(&spec, &state),
        );
        assert_eq!(answer.is_ok(), approved, "{answer:?}");
        assert!(approved || answer.unwrap_err().contains("spec.servingCertificates"));
    }
}

#[test]
fn a_node_name_proves_no_address() {
    assert!(
        claim("10.0.0.22", &["10.0.0.22"])
            .unwrap_err()
            .contains("w2")
    );
}

#[test]
fn every_endpoint_is_reserved_also_one_that_is_a_hosts_address() {
    let mut state = state(&spec("v1.34.3", "", "endpoint: first.example.org"));
    let specs = ["typo.example.org", "10.0.0.11"]
        .map(|host| spec("v1.34.3", "", &format!("endpoint: {host}")));
    for (revision, spec) in (2..).zip(&specs) {
        state.specs.push(SpecRevision {
            revision,
            yaml: spec.to_yaml().into(),
            actor: String::new(),
            at_ms: 0,
        });
    }
    for sans in [["10.0.0.11", "cp1"], ["first.example.org", "10.0.0.11"]] {
        let (request, nodes) = (
            request_with("cp1", &sans[..1], |_| {}),
            [node("cp1", &sans, "True")],
        );
        let refusal = validate(&request, &nodes, &Reserved::new(&specs[1], &state)).unwrap_err();
        assert!(refusal.contains("of the API"), "{refusal}");
    }
}

#[test]
fn a_kubelet_gets_its_own_names_and_addresses() {
    assert_eq!(
        claim("w1", &["w1", "w1.example.org", "10.0.0.21", "fd00::21"]),
        Ok(())
    );
    assert_eq!(
        claim("kubernetes-worker-1", &["kubernetes-worker-1"]),
        Ok(())
    );
    assert_eq!(claim("cp1", &["cp1", "10.0.0.11"]), Ok(()));
}

#[test]
fn what_could_impersonate_something_else_is_refused_even_if_the_node_lists_it() {
    for (why, sans) in [
        (
            "of the API",
            &[
                "10.0.0.100",
                "::ffff:10.0.0.100",
                "k8s.example.org",
                "K8S.Example.org.",
                "old.example.org",
            ][..],
        ),
        (
            "of the API",
            &[
                "extra.example.org",
                "192.0.2.9",
                "a.api.example.org",
                "localhost",
            ],
        ),
        (
            "of the API",
            &[
                "kubernetes",
                "kubernetes.default",
                "kubernetes.default.svc.cluster.local",
            ],
        ),
        (
            "cluster DNS",
            &[
                "hook.system.svc",
                "hook.system.svc.cluster.local",
                "10-244-0-5.default.pod.cluster.local",
            ],
        ),
        ("wildcard", &["*.example.org"]),
        (
            "of one host",
            &[
                "127.0.0.1",
                "127.1.2.3",
                "::1",
                "::ffff:127.0.0.1",
                "0.0.0.0",
            ],
        ),
        (
            "service network",
            &["10.96.0.1", "10.100.0.7", "fd00:96::1"],
        ),
        (
            "control-plane host cp1",
            &["cp1", "10.0.0.11", "::ffff:10.0.0.11"],
        ),
        (
            "claimed by the Node w2",
            &["w2", "w2.example.org", "10.0.0.22"],
        ),
    ] {
        for san in sans {
            let outcome = claim("w1", &["w1", san]);
            assert!(
                outcome.as_ref().is_err_and(|error| error.contains(why)),
                "{san}: {outcome:?}"
            );
        }
    }
}

#[test]
fn a_control_plane_name_is_checked_against_the_host_record() {
    assert!(
        claim("cp1", &["cp1", "10.0.0.66"])
            .unwrap_err()
            .contains("but not its address 10.0.0.11")
    );
    assert!(
        claim("cp1.example.org", &["10.0.0.11"])
            .unwrap_err()
            .contains("control-plane host cp1")
    );
    assert!(
        claim("cp1", &["10.0.0.11", "10.0.0.100"])
            .unwrap_err()
            .contains("of the API")
    );
    let nodes = [
        node("cp1", &["10.0.0.11"], "True"),
        node("w1", &["cp1", "10.0.0.11"], "True"),
    ];
    assert_eq!(
        validate(
            &request_with("cp1", &["cp1", "10.0.0.11"], |_| {}),
            &nodes,
            &reserved()
        ),
        Ok(())
    );
}

#[test]
fn requester_subject_usages_and_kinds_of_names_must_be_a_kubelets() {
    let good = request_with("w1", &["w1"], |_| {});
    let with = |field: &str, value: Value| {
        let mut request = good.clone();
        request["spec"][field] = value;
        request
    };
    let with_san =
        |san: SanType| request_with("w1", &["w1"], |params| params.subject_alt_names.push(san));
    let nodes = [node("w1", &["10.0.0.21"], "True"), node("w2", &[], "True")];
    assert_eq!(validate(&good, &nodes, &reserved()), Ok(()));
    for (request, why) in [
        (
            with("username", json!("system:bootstrap:abcdef")),
            "not a node",
        ),
        (
            with("groups", json!(["system:authenticated"])),
            "not a node",
        ),
        (with("username", json!("system:node:w2")), "subject"),
        (
            with("usages", json!(["server auth", "client auth"])),
            "serving certificate only",
        ),
        (
            with("usages", json!(["digital signature"])),
            "serving certificate only",
        ),
        (
            with("signerName", json!("kubernetes.io/kube-apiserver-client")),
            "serving certificate only",
        ),
        (with("request", json!("AAAA")), "PEM"),
        (
            request_with("w1", &["w1"], |params| {
                params
                    .distinguished_name
                    .push(DnType::OrganizationName, "system:masters");
            }),
            "subject",
        ),
        (
            with_san(SanType::Rfc822Name("a@example.org".try_into().unwrap())),
            "neither a DNS name nor an address",
        ),
        (
            with_san(SanType::URI("spiffe://a".try_into().unwrap())),
            "neither a DNS name nor an address",
        ),
        (request_with("w1", &[], |_| {}), "no name"),
        (
            request_with("w1", &["10.0.0.99"], |_| {}),
            "not among the Node's addresses",
        ),
        (request_with("w9", &["w9"], |_| {}), "no such Node"),
    ] {
        let outcome = validate(&request, &nodes, &reserved());
        assert!(
            outcome.as_ref().is_err_and(|error| error.contains(why)),
            "{why}: {outcome:?}"
        );
    }
}

#[tokio::test]
async fn a_mismatch_stays_pending_and_only_a_nodes_newest_is_reported_after_thirty_seconds() {
    let (api, server) = crate::fake::start();
    let named = |name: &str, node: &str, san: &str| {
        let mut request = request_with(node, &[san], |_| {});
        request["metadata"] = json!({"name": name, "creationTimestamp": name});
        request
    };
    let requests = [
        named("1", "w1", "10.0.0.100"),
        named("2", "w1", "10.96.0.1"),
        named("3", "w2", "w2"),
    ];
    let nodes = ["w1", "w2"].map(|name| json!({"metadata": {"name": name}}));
    server
        .lock()
        .unwrap()
        .put(REQUESTS, json!({"items": requests}));
    server
        .lock()
        .unwrap()
        .put("/api/v1/nodes", json!({"items": nodes}));
    let mut approver = Approver::default();
    assert_eq!(approver.pass(&api, reserved, 1_000).await.unwrap(), ["3"]);
    assert_eq!(approver.problems(), None);
    approver.pass(&api, reserved, 31_000).await.unwrap();
    let problems = approver.problems().unwrap();
    assert!(
        problems.len() == 1 && problems[0].advice.contains("approve 2`"),
        "{problems:?}"
    );
}
