//! Changes in place: names, addresses, files, environment variables and overridden arguments.

use khactl_model::command::{ChangeFiles, Command, SealedSecret};
use khactl_model::component::ComponentName::{self, KubeApiserver, KubeScheduler};
use khactl_model::spec::{AddressPrefix, HostFactsForSpec, InterfaceFacts, ValidSpec};
use khactl_model::state::{BackupRecord, SpecRevision};
use khactl_plan::effect::Effect;
use khactl_plan::spec::addresses::{move_fault, next_address, vip_faults, vip_notes};
use khactl_plan::spec::{overrides, spec_files};
use khactl_plan::{confirm_readiness, storage_flag_changed, vip_config};
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::fake::{FakeCluster, parse, spec};

const FILES: &str = "/var/lib/khactl/pki/kube-apiserver/files";

/// The usual spec with one line below `controlPlane`, and with those files.
fn with(line: &str, files: &str) -> ValidSpec {
    parse(&format!(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
         files: {{{files}}}\n  controlPlane:\n    kubernetesVersion: v1.34.3\n    bundle: /opt/khactl/bundles/v1.34.3\n    {line}\n"
    ))
}

/// As `khactl config apply` does for a spec that restarts components.
fn apply(cluster: &mut FakeCluster, next: &ValidSpec) {
    let added = next.files.values().map(|file| SealedSecret {
        name: file.secret_name(),
        sealed: vec![1],
        public_pem: String::new(),
    });
    cluster.propose(Command::ChangeFiles(ChangeFiles {
        based_on: cluster.state.specs.last().unwrap().revision,
        yaml: next.to_yaml(),
        added: added.collect(),
        kept: spec_files::kept(&cluster.state, next),
    }));
}

/// Gives the components that restart, in their order. No round restarts components on two hosts.
fn roll_out(cluster: &mut FakeCluster, next: &ValidSpec) -> Vec<(String, ComponentName)> {
    apply(cluster, next);
    let mut restarted = Vec::new();
    for _ in 0..80 {
        let names = cluster.state.hosts.keys();
        let starts: Vec<_> = names
            .flat_map(|name| {
                crate::fake::started(&cluster.plan(name))
                    .into_iter()
                    .map(|component| (name.clone(), component))
            })
            .collect();
        assert!(
            starts.iter().all(|(host, _)| *host == starts[0].0),
            "{starts:?}"
        );
        restarted.extend(starts);
        cluster.round();
    }
    assert!(cluster.state.arguments.hosts.is_empty());
    restarted
}

fn on_all(component: ComponentName) -> Vec<(String, ComponentName)> {
    ["cp1", "cp2", "cp3"]
        .map(|host| (host.to_owned(), component))
        .into()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn prefix(address: &str, bits: u8) -> AddressPrefix {
    AddressPrefix::new(ip(address), bits).unwrap()
}

fn issued(cluster: &FakeCluster) -> Vec<&'static str> {
    let effects = cluster.plan("cp1").effects.into_iter();
    effects
        .filter_map(|effect| match effect {
            Effect::IssueCertificate { leaf, .. } => Some(leaf),
            _ => None,
        })
        .collect()
}

#[test]
fn a_file_or_a_variable_restarts_only_its_component_host_by_host() {
    let mut cluster = FakeCluster::of(3);
    let path = format!("{FILES}/a");
    for content in ["one", "two"] {
        let next = with("", &format!("a: {{content: {content}}}"));
        assert_eq!(roll_out(&mut cluster, &next), on_all(KubeApiserver));
        let file = &cluster.facts["cp3"].files[&path];
        assert_eq!(
            (&file.sha256, file.mode, file.owner.as_str()),
            (&next.files["a"].sha256, 0o600, "khactl-apiserver")
        );
    }
    assert_eq!(roll_out(&mut cluster, &with("", "")), on_all(KubeApiserver));
    assert!(!cluster.facts["cp3"].files.contains_key(&path));
    let next = with("scheduler: {extraEnv: {GOGC: '50'}}", "");
    assert_eq!(roll_out(&mut cluster, &next), on_all(KubeScheduler));
}

#[test]
fn a_host_keeps_its_file_until_its_turn_and_repairs_it_without_a_restart() {
    let mut cluster = FakeCluster::of(3);
    roll_out(&mut cluster, &with("", "a: {content: one}"));
    apply(&mut cluster, &with("", "a: {content: two}"));
    assert!(cluster.plan("cp3").effects.is_empty());
    let files = &mut cluster.facts.get_mut("cp3").unwrap().files;
    files.get_mut(&format!("{FILES}/a")).unwrap().sha256.clear();
    assert!(matches!(
        cluster.plan("cp3").effects[..],
        [Effect::WriteFile { .. }]
    ));
}

#[test]
fn content_is_kept_for_recent_revisions_and_for_those_that_hosts_run_with() {
    let mut cluster = FakeCluster::of(1);
    let version = |number: u32| with("", &format!("a: {{content: v{number}}}"));
    roll_out(&mut cluster, &version(0));
    for number in 1..=20 {
        apply(&mut cluster, &version(number));
    }
    let is_kept = |number: &u32| {
        cluster
            .state
            .secrets
            .contains_key(&version(*number).files["a"].secret_name())
    };
    let kept: Vec<u32> = (0..=20).filter(is_kept).collect();
    assert_eq!(kept, [0].into_iter().chain(11..=20).collect::<Vec<_>>());
    assert!(cluster.state.secrets.contains_key("service-account"));
}

#[test]
fn a_file_that_would_fail_its_component_is_refused() {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}";
    let path = format!("{FILES}/a");
    for (flag, path, content, fault) in [
        ("audit-policy-file", path.as_str(), policy, ""),
        ("oidc-ca-file", &path, "{", ""),
        ("audit-policy-file", &path, "{", "not valid YAML"),
        (
            "audit-policy-file",
            &path,
            &policy.replace("None", "All"),
            "levels",
        ),
        (
            "authentication-config",
            &path,
            policy,
            "kind: AuthenticationConfiguration",
        ),
        (
            "encryption-provider-config",
            &path,
            policy,
            "EncryptionConfiguration",
        ),
        (
            "audit-policy-file",
            &format!("{FILES}/b"),
            policy,
            "has no b",
        ),
        (
            "audit-policy-file",
            "/srv/pki/kube-apiserver/files/a",
            policy,
            "writes it to",
        ),
    ] {
        let next = with(
            &format!("apiServer: {{extraArgs: {{{flag}: {path}}}}}"),
            &format!("a: {{content: '{content}'}}"),
        );
        let contents = BTreeMap::from([(next.files["a"].sha256.clone(), content)]);
        let faults = spec_files::faults(&next, "/var/lib/khactl", &contents).concat();
        assert!(
            faults.contains(fault) && faults.is_empty() == fault.is_empty(),
            "{flag}: {faults}"
        );
    }
    let unknown = with("", &format!("a: {{sha256: {}}}", "a".repeat(64)));
    assert_eq!(
        spec_files::faults::<&str>(&unknown, "/", &BTreeMap::new()).len(),
        1
    );
}

#[test]
fn other_content_of_the_encryption_configuration_is_never_rolled_back() {
    let line = format!("apiServer: {{extraArgs: {{encryption-provider-config: {FILES}/a}}}}");
    let present = with(&line, "a: {content: one}");
    assert!(storage_flag_changed(&present, &with(&line, "a: {content: two}")).is_some());
    assert!(
        storage_flag_changed(
            &present,
            &with(&line, "a: {content: one}, b: {content: two}")
        )
        .is_none()
    );
}

#[test]
fn an_override_that_would_break_khactl_is_refused_by_name_unless_it_is_already_active() {
    let plain = with("", "");
    for (section, flag, value, refused) in [
        ("apiServer", "tls-cert-file", "/a", true),
        ("apiServer", "client-ca-file", "/other", true),
        ("apiServer", "client-ca-file", "/with-ours", false),
        ("apiServer", "service-account-key-file", "/other", true),
        (
            "apiServer",
            "service-account-key-file",
            "[/other, /with-ours]",
            false,
        ),
        ("apiServer", "service-account-signing-key-file", "/a", true),
        ("apiServer", "authorization-mode", "Node", true),
        (
            "apiServer",
            "authorization-mode",
            "[Node, 'RBAC,Webhook']",
            false,
        ),
        ("apiServer", "etcd-servers", "'https://a:2379'", true),
        ("apiServer", "etcd-prefix", "/other", true),
        (
            "apiServer",
            "service-cluster-ip-range",
            "10.32.0.0/16",
            true,
        ),
        (
            "apiServer",
            "service-cluster-ip-range",
            "'10.96.0.0/12,fd00::/112'",
            false,
        ),
        ("controllerManager", "controllers", "'*'", true),
        ("controllerManager", "bind-address", "0.0.0.0", false),
        ("scheduler", "bind-address", "10.77.0.11", true),
        ("scheduler", "kubeconfig", "/a", true),
        (
            "etcd",
            "listen-metrics-urls",
            "'http://0.0.0.0:2381'",
            false,
        ),
        ("etcd", "listen-metrics-urls", "'http://0.0.0.0:9000'", true),
        (
            "etcd",
            "listen-client-urls",
            "'https://127.0.0.1:2379'",
            true,
        ),
        ("etcd", "peer-cert-file", "/a", true),
    ] {
        let next = with(
            &format!("{section}: {{extraArgs: {{{flag}: {value}}}}}"),
            "",
        );
        let refusals = |present| {
            overrides::refusals(Some(present), &next, |_, path, _| path == "/with-ours").concat()
        };
        assert_eq!(
            refusals(&plain).starts_with(&format!("--{flag} of")),
            refused,
            "{flag}: {value}"
        );
        assert_eq!(refusals(&next), "");
    }
}

#[test]
fn checks_have_a_certificate_while_any_api_server_rejects_anonymous_requests() {
    let mut cluster = FakeCluster::of(3);
    let has_identity =
        |cluster: &FakeCluster| vip_config(&cluster.cx("cp1")).health.identity_day.is_some();
    assert!(!has_identity(&cluster));
    let closed = with("apiServer: {extraArgs: {anonymous-auth: 'false'}}", "");
    roll_out(&mut cluster, &closed);
    apply(&mut cluster, &with("", ""));
    cluster.round();
    assert!(has_identity(&cluster));
    roll_out(&mut cluster, &with("", ""));
    assert!(!has_identity(&cluster));

    for (spec, healthy, ready) in [
        (&closed, false, false),
        (&closed, true, true),
        (&cluster.spec, false, true),
    ] {
        let mut facts = cluster.facts["cp1"].clone();
        facts.vip.as_mut().unwrap().backends =
            vec![("cp1".to_owned(), healthy), ("cp2".to_owned(), true)];
        confirm_readiness(spec, "cp1", &mut facts);
        assert_eq!(facts.probes[&KubeApiserver].ready, ready);
    }
}

#[test]
fn a_name_that_is_added_or_removed_renews_the_certificate_once() {
    let mut cluster = FakeCluster::of(1);
    for sans in ["api.example.org, '2001:db8:0::1'", "api.example.org", ""] {
        let yaml = with(&format!("apiServer: {{extraSans: [{sans}]}}"), "").to_yaml();
        let based_on = cluster.state.specs.last().unwrap().revision;
        cluster.propose(Command::SetSpec { based_on, yaml });
        assert_eq!(issued(&cluster), ["apiserver"], "{sans}");
        cluster.round();
        assert!(issued(&cluster).is_empty() && cluster.starts.is_empty());
    }
    let leaves = &mut cluster.facts.get_mut("cp1").unwrap().leaves;
    leaves
        .get_mut("apiserver")
        .unwrap()
        .sans
        .push("of-a-newer-revision".to_owned());
    assert!(issued(&cluster).is_empty());
}

#[test]
fn a_new_vip_must_fit_the_host_and_names_the_clients_that_follow() {
    let present = spec("v1.34.3");
    let moved = |vip: &str| parse(&present.to_yaml().replace("10.77.0.100/24", vip));
    let holder = HostFactsForSpec {
        interfaces: vec![InterfaceFacts {
            name: "eth0".to_owned(),
            addresses: vec![prefix("10.77.0.11", 24), prefix("10.77.0.100", 32)],
            up: true,
        }],
        ..HostFactsForSpec::default()
    };
    for (vip, faults) in [
        ("10.77.0.101/24", 0),
        ("10.77.0.100/25", 0),
        ("10.77.0.11/24", 1),
        ("10.78.0.1/24", 1),
    ] {
        assert_eq!(
            vip_faults(&present, &moved(vip), holder.clone()).len(),
            faults,
            "{vip}"
        );
    }
    assert!(vip_notes(&present, &moved("10.77.0.100/25")).is_empty());
    let notes = vip_notes(&present, &moved("10.77.0.101/24")).concat();
    assert!(
        notes.contains("https://10.77.0.101:6443") && notes.contains("kubelet"),
        "{notes}"
    );
}

#[test]
fn a_host_moves_only_when_its_address_is_gone_and_the_new_one_is_meant() {
    let (old, near, far) = (ip("10.77.0.11"), ip("10.77.0.21"), ip("192.168.1.5"));
    let without = [
        prefix("10.77.0.21", 24),
        prefix("192.168.1.5", 24),
        prefix("10.77.0.100", 32),
    ];
    let both = [prefix("10.77.0.11", 24), prefix("10.77.0.21", 24)];
    for (configured, routed, assigned, next) in [
        (Some(far), Some(near), &without[..], Some(far)),
        (None, Some(near), &without, Some(near)),
        (None, Some(far), &without, None),
        (None, Some(ip("10.77.0.100")), &without, None),
        (Some(old), Some(near), &without, None),
        (Some(near), None, &both, None),
    ] {
        assert_eq!(
            next_address(old, configured, routed, assigned),
            next,
            "{configured:?} {routed:?}"
        );
    }
}

#[test]
fn a_moved_host_gets_new_certificates_before_etcd_starts_and_no_address_is_shared() {
    let mut cluster = FakeCluster::of(3);
    let host = cluster.host("cp1").clone();
    let taken = cluster.host("cp2").address;
    for address in [
        taken,
        ip("10.77.0.100"),
        ip("fd00::1"),
        ip("127.0.0.1"),
        ip("10.244.0.1"),
    ] {
        assert!(
            move_fault(&cluster.state, &cluster.spec, &host, address).is_some(),
            "{address}"
        );
    }
    cluster.propose(Command::MoveHost {
        host_id: host.id,
        address: taken,
    });
    assert_eq!(*cluster.host("cp1"), host);

    let address = ip("10.77.0.21");
    assert_eq!(
        move_fault(&cluster.state, &cluster.spec, &host, address),
        None
    );
    cluster.propose(Command::MoveHost {
        host_id: host.id,
        address,
    });
    cluster.exit("cp1", ComponentName::Etcd, 0);
    assert_eq!(issued(&cluster), ["etcd-server", "etcd-peer", "apiserver"]);
    assert!(crate::fake::started(&cluster.plan("cp1")).is_empty());
    let members = vip_config(&cluster.cx("cp2")).members;
    assert_eq!(members[0].address.ip(), address);
}

#[test]
fn a_share_is_established_by_the_first_backup_after_it_enters_the_spec() {
    let mut cluster = FakeCluster::of(1);
    let mut tree = serde_json::to_value(&cluster.spec).unwrap();
    let mut revise = |at_ms, targets| {
        tree["spec"]["backup"] = serde_json::json!({
            "recipients": ["age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t"],
            "targets": targets,
        });
        SpecRevision {
            revision: 0,
            yaml: tree.to_string().into(),
            actor: String::new(),
            at_ms,
        }
    };
    cluster.state.specs = vec![
        revise(
            10,
            serde_json::json!({"a": {"directory": "/a"}, "b": {"directory": "/b", "allHosts": true}}),
        ),
        revise(
            20,
            serde_json::json!({"a2": {"directory": "/a/"}, "b": {"directory": "/b"}, "c": {"directory": "/c", "allHosts": true}}),
        ),
    ];
    let backup = cluster
        .state
        .readable_spec()
        .unwrap()
        .backup
        .clone()
        .unwrap();
    for (last_ms, expected) in [
        (None, ""),
        (Some(5), ""),
        (Some(15), "a2"),
        (Some(25), "a2 b"),
    ] {
        cluster.state.backups.last_full = last_ms.map(|created_at_ms| BackupRecord {
            created_at_ms,
            host_name: "cp1".to_owned(),
            revision: 5,
            inputs: String::new(),
        });
        let mut targets = backup.targets.clone();
        targets.retain(|_, target| target.is_established_share(&cluster.state));
        assert_eq!(targets.into_keys().collect::<Vec<_>>().join(" "), expected);
    }
}
