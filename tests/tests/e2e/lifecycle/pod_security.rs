//! Pod Security in a new cluster, and when it comes to a cluster that has workloads.

use std::collections::BTreeSet;

use khactl_tests::{Cluster, LONG, SOON, SPEC, page_blocks, until};
use serde_json::{Value, json};

use super::{khactl, kubectl};

const PAGE: &str = "docs/operating/teams.md";
const LABEL: &str = "pod-security.kubernetes.io/enforce";
/// Each of these namespaces gets one workload of its kind that `baseline` refuses.
const KINDS: [&str; 6] = [
    "CronJob",
    "DaemonSet",
    "Deployment",
    "Job",
    "Pod",
    "StatefulSet",
];

/// A workload in the namespace. Unless it is plain, it mounts a directory of the host.
fn workload(kind: &str, namespace: &str, is_plain: bool) -> Value {
    let labels = json!({"app": "app"});
    let mut spec = json!({"containers": [{"name": "app", "image": "app"}]});
    if !is_plain {
        spec["volumes"] = json!([{"name": "host", "hostPath": {"path": "/srv"}}]);
    }
    if kind.ends_with("Job") {
        spec["restartPolicy"] = "Never".into();
    }
    let template = json!({"metadata": {"labels": labels}, "spec": spec});
    let mut set = json!({"selector": {"matchLabels": labels}, "template": template});
    let (version, spec) = match kind {
        "Pod" => ("v1", spec),
        "Job" => ("batch/v1", json!({"suspend": true, "template": template})),
        "CronJob" => {
            let job = json!({"spec": {"template": template}});
            (
                "batch/v1",
                json!({"schedule": "@yearly", "jobTemplate": job}),
            )
        }
        "DaemonSet" => ("apps/v1", set),
        _ => {
            set["replicas"] = 0.into();
            ("apps/v1", set)
        }
    };
    let metadata = json!({"name": "app", "namespace": namespace});
    json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
}

/// Follows the manual. The cluster needs no nodes, because no Pod has to run.
pub(super) fn a_team_gets_a_namespace_but_not_the_hosts(cluster: &Cluster) {
    let [give, end] = &page_blocks(PAGE, "Giving a team a namespace")[..] else {
        panic!("{PAGE} has other commands");
    };
    let follow = |script: &str| cluster.sh("cp1", &format!("cd /etc/khactl\n{script}"));
    let as_bob = |line: &str| {
        let line = format!("--kubeconfig /etc/khactl/bob.conf --cache-dir /run/khactl/bob {line}");
        cluster.run("cp1", "kubectl", &line.split(' ').collect::<Vec<_>>())
    };
    let create = |is_plain| {
        let pod = workload("Pod", "shop", is_plain).to_string();
        cluster.write("cp1", "/etc/khactl/pod.json", &pod);
        as_bob("create --dry-run=server --validate=false -f /etc/khactl/pod.json")
    };
    follow(&give.script);
    until("Bob can create a Pod", LONG, || {
        create(true).is_ok().then_some(())
    });
    let refused = create(false);
    assert!(refused.stderr.contains("violates PodSecurity"), "{refused}");
    for line in [
        &format!("label namespace shop {LABEL}=privileged"),
        "-n shop delete quota shop",
        "-n kube-system run app --image app --dry-run=server",
    ] {
        let refused = as_bob(line);
        assert!(refused.stderr.contains("Forbidden"), "{refused}");
    }
    follow(&end.script);
    until("Bob is refused", SOON, || {
        create(true).stderr.find("Forbidden")
    });

    follow(&page_blocks(PAGE, "Software that needs the host")[0].script);
    for namespace in ["storage", "kube-system"] {
        let run = "run app --image app --privileged --dry-run=server";
        kubectl(cluster, &format!("-n {namespace} {run}"));
    }
}

#[test]
fn long_pod_security_stops_no_workload_of_an_existing_cluster_or_of_an_older_backup() {
    let cluster = Cluster::boot("podsec", 1);
    let spec = |is_on| {
        format!(
            "{}  security: {{podSecurity: {is_on}}}\n",
            cluster.spec().yaml()
        )
    };
    cluster.form_from(&spec(false));
    let wanted: BTreeSet<String> = KINDS.map(str::to_lowercase).into();
    let add = |kind: &str, namespace: &str, is_plain| {
        kubectl(&cluster, &format!("create namespace {namespace}"));
        cluster.create(&workload(kind, namespace, is_plain));
    };
    for kind in KINDS {
        add(kind, &kind.to_lowercase(), false);
        add(kind, &format!("plain-{}", kind.to_lowercase()), true);
    }
    add("Deployment", "decided", false);
    kubectl(
        &cluster,
        &format!("label namespace decided {LABEL}=baseline"),
    );
    let labeled = || -> BTreeSet<String> {
        let list = format!("get namespaces -l {LABEL}=privileged -o name");
        let names = kubectl(&cluster, &list).replace("namespace/", "");
        names.lines().map(str::to_owned).collect()
    };
    let run = |line: &str| khactl(&cluster, "cp1", line);
    run("backup create --unencrypted --out /etc/khactl/before.tar.zst").ok();

    cluster.step("a dry run lists the namespaces");
    cluster.write("cp1", SPEC, &spec(true));
    let apply = format!("config apply -f {SPEC}");
    let assert_listed = |printed: String| {
        let listed = printed.split("the namespace ").skip(1);
        let listed = listed.filter_map(|rest| Some(rest.split_once(' ')?.0.to_owned()));
        assert_eq!(listed.collect::<BTreeSet<_>>(), wanted, "{printed}");
    };
    assert_listed(run(&format!("{apply} --dry-run")).ok());
    assert_eq!(labeled(), BTreeSet::new());
    let trials = kubectl(&cluster, "get namespace kube-node-lease -o json");
    assert!(!trials.contains("pod-security"), "{trials}");

    cluster.step("the change is refused while a namespace cannot be labeled");
    forbid_labels(&cluster);
    run(&apply).refused_with("KHA2336");
    assert_eq!(labeled(), BTreeSet::new());
    assert!(run("config show").ok().contains("podSecurity: false"));
    run("backup create --unencrypted --out /etc/khactl/forbidden.tar.zst").ok();
    allow_labels(&cluster);

    cluster.step("the change labels them");
    assert_listed(run(&apply).ok());
    assert_eq!(labeled(), wanted);
    cluster.await_rollout(1);
    a_team_gets_a_namespace_but_not_the_hosts(&cluster);
    kubectl(&cluster, &format!("label namespace storage {LABEL}-"));

    cluster.step("a workload that was refused earns no label through a restore");
    cluster.create(&workload("Deployment", "shop", false));
    run("backup create --unencrypted --out /etc/khactl/after.tar.zst").ok();
    run("backup restore /etc/khactl/after.tar.zst --yes").ok();
    assert_eq!(labeled(), wanted);

    cluster.step("older data is labeled again");
    let restored = run("backup restore /etc/khactl/before.tar.zst --yes");
    assert!(
        restored.to_string().contains("such as cronjob, "),
        "{restored}"
    );
    assert_eq!(labeled(), wanted);

    cluster.step("the controllers start although older data cannot be labeled");
    run("backup restore /etc/khactl/forbidden.tar.zst --yes").ok();
    cluster.await_problem_about("KHA4712", "Pod Security");
    cluster.await_components("cp1");
    assert_eq!(&wanted - &labeled(), BTreeSet::from(["job".to_owned()]));
    allow_labels(&cluster);
    until("the leader has tried again", SOON, || {
        (labeled() == wanted).then_some(())
    });

    cluster.step("older data is labeled on a clean host");
    run("reset --force --yes").ok();
    cluster.await_idle("cp1");
    cluster.write("cp1", SPEC, &spec(true));
    run(&format!(
        "backup restore /etc/khactl/before.tar.zst --file {SPEC} --yes"
    ))
    .ok();
    assert_eq!(labeled(), wanted);
    the_status_names_the_label(&cluster);
}

const TRY_LABEL: [&str; 5] = ["label", "namespace", "job", "a=b", "--dry-run=server"];

fn forbid_labels(cluster: &Cluster) {
    let object = |kind: &str, spec: Value| {
        let version = "admissionregistration.k8s.io/v1";
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": "labels"}, "spec": spec})
    };
    let rule = json!({
        "apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
        "resources": ["namespaces"], "resourceNames": ["job"],
    });
    let policy = json!({
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}],
    });
    let binding = json!({"policyName": "labels", "validationActions": ["Deny"]});
    cluster.create(&object("ValidatingAdmissionPolicy", policy));
    cluster.create(&object("ValidatingAdmissionPolicyBinding", binding));
    until("the policy applies", SOON, || {
        cluster.kubectl(&TRY_LABEL).stderr.find("denied")
    });
}

fn allow_labels(cluster: &Cluster) {
    kubectl(cluster, "delete validatingadmissionpolicybinding labels");
    cluster.kubectl_until(&TRY_LABEL, SOON);
}

fn the_status_names_the_label(cluster: &Cluster) {
    cluster.step("the status names the label");
    cluster.create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "absent"}}));
    let [mut set, mut job, pod] =
        ["DaemonSet", "Job", "Pod"].map(|it| workload(it, "default", false));
    set["spec"]["template"]["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    job["spec"]["suspend"] = false.into();
    let manifest = format!("{set}\n---\n{job}\n---\n{pod}\n");
    cluster.write("cp1", "/etc/khactl/driver.yaml", &manifest);
    let apply = "manifests apply driver -f /etc/khactl/driver.yaml --no-wait";
    khactl(cluster, "cp1", apply).ok();
    until("three problems name the label", LONG, || {
        let problems = cluster.status("cp1")?.problems.into_iter();
        (problems.filter(|it| it.advice.contains(LABEL)).count() == 3).then_some(())
    });
}
