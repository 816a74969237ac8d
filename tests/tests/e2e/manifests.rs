//! One dual-stack cluster of three hosts without a VIP, behind a real nginx: manifests, add-ons, worker tokens, and the loss of
//! hosts. There are no Nodes here; `e2e/workers` has them.

mod commands;
mod published;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use khactl_model::facts::FENCED;
use khactl_model::status::ClusterStatus;
use khactl_tests::{
    Availability, Cluster, LONG, MayFail, Outcome, Random, Running, SOON, SPEC, Writer, by_tier,
    repository, until,
};
use serde_json::{Value, json};

const NAME: &str = "api.lab.test";
const NGINX: &str = "10.77.0.200";
const FILE: &str = "/etc/khactl/set.yaml";
const PASSWORD: &str = "canary-7f3a9c1e5b";

/// Each object comes before what it needs. It has a BOM, CRLF, an empty document and a List.
const APP: &str = "\u{feff}---\r
apiVersion: example.test/v1\r
kind: Widget\r
metadata: {name: one, namespace: app}\r
spec: {mode: 0644, enabled: yes}\r
---\r
# nothing\r
---\r
apiVersion: v1\r
kind: List\r
items:\r
- {apiVersion: v1, kind: Secret, metadata: {name: login, namespace: app}, stringData: {password: canary-7f3a9c1e5b}}\r
- {apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: app}, data: {level: info}}\r
- {apiVersion: v1, kind: ConfigMap, metadata: {name: older}, data: {level: info}}\r
- {apiVersion: v1, kind: Namespace, metadata: {name: app}}\r
---\r
";

#[test]
fn a_cluster_behind_nginx_keeps_manifests_applied_and_survives_the_loss_of_a_host() {
    let cluster = Cluster::boot("manifests", 3);
    let _nginx = start_nginx(&cluster);
    form(&cluster);
    services_are_dual_stack(&cluster);
    worker_tokens_are_listed_and_revoked(&cluster);
    a_foreign_object_is_kept_until_it_is_taken_over(&cluster);
    a_set_is_applied_in_order_and_sealed(&cluster);
    bad_input_changes_nothing(&cluster);
    a_rejected_object_does_not_stop_the_others(&cluster);
    published::check(&cluster);
    commands::check(&cluster);
    a_large_set_is_stored_in_chunks(&cluster);
    a_cut_off_host_fences_its_controllers(&cluster);
    a_new_leader_repairs_drift_and_prunes(&cluster);
}

fn start_nginx(cluster: &Cluster) -> Running {
    let tool = Command::new(repository().join("scripts/fetch/tool"))
        .arg("nginx")
        .output()
        .expect("scripts/fetch/tool");
    assert!(tool.status.success(), "{tool:?}");
    let directory = String::from_utf8(tool.stdout).expect("a path");
    let directory = directory.trim();
    let config = format!(
        "load_module {directory}/ngx_stream_module.so;
        daemon off; master_process off; pid /run/khactl/nginx.pid; error_log /var/log/khactl/nginx.log;
        events {{}}
        stream {{
            upstream api {{ server 10.77.0.11:6443; server 10.77.0.12:6443; server 10.77.0.13:6443; }}
            server {{ listen {NGINX}:8443; proxy_pass api; proxy_connect_timeout 1s; }}
        }}"
    );
    cluster.write("client", "nginx.conf", &config);
    // Each lab host has an /etc of its own.
    cluster
        .run(
            "client",
            "sh",
            &["-c", &format!("echo '{NGINX} {NAME}' >>/etc/hosts")],
        )
        .ok();
    cluster.start(
        "client",
        &format!("{directory}/nginx"),
        &["-e", "stderr", "-c", "/etc/khactl/nginx.conf"],
    )
}

fn spec(cluster: &Cluster, endpoint: &str, addons: &Value) -> String {
    let lab = cluster.spec();
    let spec = json!({
        "endpoint": format!("{endpoint}:8443"),
        "controlPlane": {"kubernetesVersion": lab.version, "bundle": lab.bundle},
        "network": {"podCidr": ["10.244.0.0/16", "fd00:244::/56"], "serviceCidr": "10.96.0.0/12,fd00:96::/112"},
        "addons": addons,
    });
    json!({"apiVersion": "khactl.io/v1alpha1", "kind": "Cluster", "metadata": {"name": lab.name}, "spec": spec}).to_string()
}

fn configure(cluster: &Cluster, endpoint: &str, addons: &Value, options: &[&str]) {
    cluster.write("cp2", SPEC, &spec(cluster, endpoint, addons));
    let command = [&["config", "apply", "-f", SPEC], options].concat();
    cluster.khactl("cp2", &command).ok();
}

fn form(cluster: &Cluster) {
    let good = spec(cluster, NAME, &json!({"kubeProxy": {}}));
    let ipv6_first = good
        .replace(
            r#""10.244.0.0/16","fd00:244::/56""#,
            r#""fd00:244::/56","10.244.0.0/16""#,
        )
        .replace("10.96.0.0/12,fd00:96::/112", "fd00:96::/112,10.96.0.0/12");
    let refused = cluster.init_with("cp1", &ipv6_first);
    assert!(refused.refusal().wrong.contains("KHA1026"), "{refused}");

    let proxy = |config: Value| spec(cluster, NAME, &json!({"kubeProxy": {"config": config}}));
    let refused = cluster.init_with("cp1", &proxy(json!({"oomScoreAdj": "0"})));
    assert!(refused.refusal().wrong.contains("KHA1027"), "{refused}");

    cluster.init_with("cp1", &good).ok();
    cluster.write("cp1", SPEC, &proxy(json!({"strictARP": true})));
    let compared = cluster.khactl("cp1", &["config", "diff", "-f", SPEC]);
    assert!(
        compared
            .to_string()
            .contains("(KHA1028). Did you mean ipvs.strictARP?"),
        "{compared}"
    );
    let token = cluster.token("cp1", &["--uses", "2"]);
    cluster.join_at_once(&cluster.names()[1..], "cp1", &token);
    cluster.client_kubeconfig("cp1");
    let status = await_ready(cluster);
    assert_eq!(
        (status.endpoint, status.vip.holder),
        (format!("{NAME}:8443"), None)
    );
    until("the status has no problem but a slow host", SOON, || {
        let problems = cluster.leaders_status()?.problems;
        problems
            .iter()
            .all(|problem| problem.code == "KHA3005")
            .then_some(())
    });
    cluster
        .khactl("cp1", &["vip", "transfer", "cp2"])
        .refused_with("KHA2407");
    cluster.step("three hosts are ready without a VIP");
}

fn await_ready(cluster: &Cluster) -> ClusterStatus {
    until("all hosts are ready", LONG, || {
        let status = cluster.leaders_status()?;
        (status
            .hosts
            .iter()
            .filter(|host| host.state == "ready")
            .count()
            == 3)
            .then_some(status)
    })
}

/// `None` if the object does not exist.
#[track_caller]
fn get(cluster: &Cluster, namespace: &str, object: &str) -> Option<Value> {
    let printed = cluster.kubectl_until(
        &[
            "-n",
            namespace,
            "get",
            object,
            "--ignore-not-found",
            "-o",
            "json",
        ],
        SOON,
    );
    serde_json::from_str(&printed).ok()
}

#[track_caller]
fn await_field(cluster: &Cluster, namespace: &str, object: &str, pointer: &str, part: &str) {
    until(&format!("{pointer} of {object} has {part}"), SOON, || {
        get(cluster, namespace, object)?
            .pointer(pointer)?
            .as_str()?
            .contains(part)
            .then_some(())
    });
}

fn parse(printed: &str) -> Value {
    serde_json::from_str(printed).unwrap_or_else(|error| panic!("{error}: {printed}"))
}

fn apply(cluster: &Cluster, host: &str, name: &str, text: &str) -> Outcome {
    apply_with(cluster, host, &[name], text)
}

fn apply_with(cluster: &Cluster, host: &str, arguments: &[&str], text: &str) -> Outcome {
    cluster.write(host, FILE, text);
    let command = ["manifests", "apply", "-f", FILE, "--timeout", "3m"];
    cluster.khactl(host, &[&command, arguments].concat())
}

/// `name=state` of each object, sorted.
fn states(printed: &str) -> Vec<String> {
    let set = parse(printed);
    let objects = set["objects"].as_array().expect("objects").iter();
    let mut states: Vec<_> = objects
        .map(|object| format!("{}={}", object["name"], object["state"]).replace('"', ""))
        .collect();
    states.sort();
    states
}

fn crd(kind: &str, description: &str) -> String {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"type": "object", "description": description, "x-kubernetes-preserve-unknown-fields": true});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.example.test")},
        "spec": {
            "group": "example.test",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    });
    format!("{crd}\n")
}

fn services_are_dual_stack(cluster: &Cluster) {
    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 80}]});
    cluster.create(
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "both"}, "spec": spec}),
    );
    await_field(
        cluster,
        "default",
        "service/both",
        "/spec/clusterIPs/1",
        "fd00:96::",
    );
}

fn worker_tokens_are_listed_and_revoked(cluster: &Cluster) {
    let create = ["token", "create", "--role", "worker"];
    for limit in [["--uses", "1"], ["--host", "w1"]] {
        cluster
            .khactl("cp2", &[&create[..], &limit].concat())
            .refused_with("KHA2043");
    }
    let brief = parse(
        &cluster
            .khactl("cp2", &[&create[..], &["--ttl", "4s"]].concat())
            .ok(),
    );
    until("the token has expired", SOON, || {
        let list = parse(&cluster.khactl("cp3", &["token", "list"]).ok());
        let usable =
            |token: &serde_json::Value| token["id"] == brief["id"] && token["state"] == "usable";
        (!list["tokens"].as_array()?.iter().any(usable)).then_some(())
    });
    let created = parse(&cluster.khactl("cp2", &create).ok());
    let (id, token) = (
        created["id"].as_str().unwrap(),
        created["token"].as_str().unwrap(),
    );
    let command = created["join_command"].as_str().unwrap();
    assert!(
        command.starts_with(&format!("kubeadm join {NAME}:8443 --token {token} ")),
        "{command}"
    );
    let info = get(cluster, "kube-public", "configmap/cluster-info").expect("cluster-info");
    assert!(
        info["data"][format!("jws-kubeconfig-{id}")].is_string(),
        "{info}"
    );

    let is_listed = || {
        let list = parse(&cluster.khactl("cp3", &["token", "list"]).ok());
        list["tokens"]
            .as_array()
            .unwrap()
            .iter()
            .any(|token| token["id"] == id && token["state"] == "usable")
    };
    assert!(is_listed());
    cluster.khactl("cp1", &["token", "revoke", id]).ok();
    assert!(!is_listed());
    assert_eq!(
        get(
            cluster,
            "kube-system",
            &format!("secret/bootstrap-token-{id}")
        ),
        None
    );
    cluster
        .khactl("cp1", &["token", "revoke", id])
        .refused_with("KHA2010");
    cluster.step("a worker token was created, listed and revoked");
}

fn a_foreign_object_is_kept_until_it_is_taken_over(cluster: &Cluster) {
    let system = "kube-system";
    cluster
        .kubectl(&[
            "-n",
            system,
            "create",
            "configmap",
            "coredns",
            "--from-literal=Corefile=mine",
        ])
        .ok();
    configure(cluster, NAME, &json!({"kubeProxy": {}, "coredns": {}}), &[]);
    until("the kept ConfigMap is reported", SOON, || {
        let mut advisories = cluster.leaders_status()?.advisories.into_iter();
        advisories.find(|found| {
            found.code == "KHA3213" && found.text.contains("ConfigMap kube-system/coredns")
        })
    });
    await_field(
        cluster,
        system,
        "service/kube-dns",
        "/spec/clusterIP",
        "10.96.0.10",
    );
    assert_eq!(
        get(cluster, system, "configmap/coredns").unwrap()["data"]["Corefile"],
        "mine"
    );

    // The endpoint changes with it, and the old name stays in the certificates.
    configure(
        cluster,
        NGINX,
        &json!({"kubeProxy": {}, "coredns": {}, "takeOver": true}),
        &[],
    );
    await_field(
        cluster,
        system,
        "configmap/coredns",
        "/data/Corefile",
        "kubernetes cluster.local",
    );
    await_field(
        cluster,
        system,
        "configmap/kube-proxy",
        "/data/kubeconfig.conf",
        NGINX,
    );
    await_field(
        cluster,
        "kube-public",
        "configmap/cluster-info",
        "/data/kubeconfig",
        NGINX,
    );
    for host in cluster.names() {
        let server = format!("--server=https://{}:6443", cluster.host(&host).address());
        for name in [NGINX, NAME] {
            cluster.kubectl_until(
                &[&server, "--tls-server-name", name, "get", "--raw=/readyz"],
                SOON,
            );
        }
    }
    cluster.client_kubeconfig("cp1");

    configure(
        cluster,
        NGINX,
        &json!({"kubeProxy": {}, "coredns": {"enabled": false}}),
        &["--yes"],
    );
    until("the add-on's set is gone", SOON, || {
        (!cluster
            .khactl("cp1", &["manifests", "list"])
            .ok()
            .contains("khactl-coredns"))
        .then_some(())
    });
    assert_eq!(get(cluster, system, "deployment/coredns"), None);
    assert!(
        get(cluster, system, "configmap/coredns").is_some(),
        "khactl did not create it"
    );
    cluster.step("a foreign object was kept, taken over and released");
}

fn a_set_is_applied_in_order_and_sealed(cluster: &Cluster) {
    cluster.put("older");
    let text = format!("{APP}{}", crd("Widget", ""));
    let applied = apply(cluster, "cp2", "app", &text).ok();
    assert_eq!(parse(&applied)["applied"], 6, "{applied}");
    assert_eq!(
        get(cluster, "app", "widget/one").unwrap()["spec"],
        json!({"mode": 420, "enabled": true})
    );
    let again = parse(&apply(cluster, "cp3", "app", &text).ok());
    assert_eq!(
        (&again["changed"], &again["revision"]),
        (&json!(false), &parse(&applied)["revision"])
    );

    // The store holds base64 of the payload, which would begin with zstd's magic number if it were not sealed.
    let store = cluster.host("cp1").data_dir().join("raft");
    until("the search finds what is not secret", SOON, || {
        holds(&store, "widgets.example.test").then_some(())
    });
    for plain in [PASSWORD, "Y2FuYXJ5LTdmM2E5YzFlNWI", "KLUv/"] {
        assert!(!holds(&store, plain), "{plain}");
    }
    cluster.step("a set is applied, and sealed on disk");
}

fn holds(path: &Path, text: &str) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| holds(&entry.path(), text));
    }
    let mut bytes = fs::read(path).unwrap_or_default();
    // RocksDB's write-ahead log interrupts a record with a header of 7 bytes at every 32 KiB.
    if path.extension().is_some_and(|end| end == "log") {
        let blocks = bytes.chunks(32 << 10);
        bytes = blocks
            .flat_map(|block| block.iter().skip(7))
            .copied()
            .collect();
    }
    String::from_utf8_lossy(&bytes).contains(text)
}

fn bad_input_changes_nothing(cluster: &Cluster) {
    let list = || {
        parse(&cluster.khactl("cp1", &["manifests", "list", "app"]).ok())["sets"][0]["revision"]
            .clone()
    };
    let before = list();
    let refusal = apply(
        cluster,
        "cp1",
        "app",
        &format!("{APP}data: {PASSWORD}: x\n"),
    )
    .refused_with("KHA0931");
    assert!(
        refusal.wrong.starts_with(&format!("{FILE}:17: ")) && !refusal.wrong.contains(PASSWORD),
        "{refusal:?}"
    );
    apply(cluster, "cp1", "app", "# empty\n").refused_with("KHA0931");
    apply(cluster, "cp1", "other", APP).refused_with("KHA2403");
    apply(cluster, "cp1", "khactl-coredns", APP).refused_with("KHA2400");
    cluster
        .khactl("cp1", &["manifests", "delete", "other"])
        .refused_with("KHA2405");
    assert_eq!(list(), before);
}

fn a_rejected_object_does_not_stop_the_others(cluster: &Cluster) {
    let version = |label: &str| {
        format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: web}}, spec: {{selector: {{matchLabels: &l {{app: {label}}}}},
              template: {{metadata: {{labels: *l}}, spec: {{containers: [{{name: web, image: web}}]}}}}}}}}\n---\n\
             {{apiVersion: v1, kind: Service, metadata: {{name: {label}}}, spec: {{ports: [{{port: 80}}]}}}}"
        )
    };
    apply(cluster, "cp1", "web", &version("blue")).ok();
    let outcome = apply_with(cluster, "cp1", &["web", "--yes"], &version("green"));
    assert!(
        outcome.refused_with("KHA0932").wrong.contains("immutable"),
        "{outcome}"
    );
    assert_eq!(
        states(&outcome.stdout),
        ["blue=pruning", "green=applied", "web=failed"]
    );
    cluster.await_problem("KHA3203");
    let deleted = cluster
        .khactl("cp3", &["manifests", "delete", "web", "--yes"])
        .ok();
    assert_eq!(
        states(&deleted),
        ["blue=pruned", "green=pruned", "web=pruned"]
    );
    cluster.await_no_problem("KHA3203");
    cluster.step("an immutable field failed one object");
}

/// Random descriptions hardly compress, so even the quick tier needs several chunks.
fn a_large_set_is_stored_in_chunks(cluster: &Cluster) {
    let count = by_tier(3, 20, 20);
    let mut random = Random::seeded();
    let crds: Vec<_> = (0..count)
        .map(|number| {
            let mut description = String::new();
            while description.len() < 512 << 10 {
                write!(
                    description,
                    "{:x} ",
                    random.below(Duration::from_hours(1 << 20)).as_micros()
                )
                .unwrap();
            }
            crd(&format!("Large{number}"), &description)
        })
        .collect();
    let applied = parse(&apply(cluster, "cp3", "large", &crds.join("---\n")).ok());
    assert_eq!(applied["applied"], count);
    assert!(
        applied["bytes"].as_u64() > Some(512 << 10),
        "{}",
        applied["bytes"]
    );
    let deleted = cluster
        .khactl(
            "cp3",
            &["manifests", "delete", "large", "--prune-protected", "--yes"],
        )
        .ok();
    assert!(
        states(&deleted)
            .iter()
            .all(|state| state.ends_with("=pruned")),
        "{deleted}"
    );
    assert_eq!(get(cluster, "default", "crd/large0s.example.test"), None);
    cluster.step(&format!("{count} CRDs of 512 KiB were applied and pruned"));
}

fn controller_host(cluster: &Cluster) -> Option<String> {
    let lease = get(cluster, "kube-system", "lease/kube-controller-manager")?;
    Some(
        lease["spec"]["holderIdentity"]
            .as_str()?
            .split_once('_')?
            .0
            .to_owned(),
    )
}

fn a_cut_off_host_fences_its_controllers(cluster: &Cluster) {
    let host = until("a controller manager leads", SOON, || {
        controller_host(cluster)
    });
    until("its fence is armed", SOON, || {
        let processes = cluster.vip_status(&host)?.fence?.processes.into_iter();
        processes
            .filter(|found| found.armed)
            .filter_map(|found| found.process)
            .find(|found| found.component == "kube-controller-manager")
    });
    cluster.lab().cut(&host).expect("a cut");
    until("khavip has killed its controller manager", SOON, || {
        let mut components = cluster.status(&host)?.components.into_iter();
        components.find(|found| {
            found.host == host
                && found.name == "kube-controller-manager"
                && found.unexpected_exits.last == FENCED
        })
    });
    until("another controller manager leads", SOON, || {
        controller_host(cluster).filter(|other| *other != host)
    });
    cluster.lab().heal(&host).expect("a healed link");
    await_ready(cluster);
    cluster.step(&format!("{host} was cut off and fenced"));
}

fn a_new_leader_repairs_drift_and_prunes(cluster: &Cluster) {
    let lost = cluster.leader();
    let other = cluster
        .names()
        .into_iter()
        .find(|host| *host != lost)
        .unwrap();
    let availability = Availability::start(cluster);
    let writer = Writer::start(cluster);
    writer.await_writes(3);
    cluster.host(&lost).kill().expect("a power cut");
    writer.await_writes(10);
    availability.assert("the loss of a host behind nginx", MayFail::outage(SOON));
    let (_, missing) = writer.verify(cluster);
    assert_eq!(missing, [""; 0]);
    cluster.step(&format!("writes go on through nginx without {lost}"));

    until("the new leader has applied the set", SOON, || {
        let listed = cluster.khactl(&other, &["manifests", "list", "app"]);
        (listed.is_ok() && parse(&listed.stdout)["sets"][0]["state"] == "applied").then_some(())
    });
    cluster.kubectl_until(
        &[
            "-n",
            "app",
            "patch",
            "configmap/settings",
            "-p",
            r#"{"data":{"level":"debug"}}"#,
        ],
        SOON,
    );
    cluster.kubectl_until(
        &["-n", "app", "delete", "secret/login", "--ignore-not-found"],
        SOON,
    );
    await_field(cluster, "app", "configmap/settings", "/data/level", "info");
    await_field(cluster, "app", "secret/login", "/data/password", "Y2FuYXJ5");

    published::a_new_leader_does_not_rerun_the_job(cluster, &other);

    let deleted = cluster
        .khactl(&other, &["manifests", "delete", "app", "--yes"])
        .ok();
    assert_eq!(
        states(&deleted),
        [
            "app=released",
            "login=pruned",
            "older=released",
            "one=pruned",
            "settings=pruned",
            "widgets.example.test=released"
        ]
    );
    assert_eq!(get(cluster, "app", "secret/login"), None);
    for object in [
        "namespace/app",
        "crd/widgets.example.test",
        "configmap/older",
    ] {
        let kept = get(cluster, "default", object).expect(object);
        assert!(kept["metadata"]["deletionTimestamp"].is_null(), "{kept}");
    }
    cluster.step("drift was repaired, and the set pruned");
}
