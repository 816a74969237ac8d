use jiff::Timestamp;
use khactl_model::manifests::ManifestSet;
use serde_json::{Value, from_value, json};

use super::*;
use crate::fixtures::node;

const NOW_S: i64 = 1_800_000_000;
const PODS: &str = "/api/v1/namespaces/default/pods";
const DAEMON_SET: &str = "/apis/apps/v1/namespaces/default/daemonsets/app0";

fn ago(seconds: i64) -> String {
    Timestamp::from_second(NOW_S - seconds).unwrap().to_string()
}

fn waiting(reason: &str) -> Value {
    json!({"waiting": {"reason": reason, "message": "canary"}})
}

fn running(seconds: i64) -> Value {
    json!({"running": {"startedAt": ago(seconds)}})
}

fn exited(reason: &str, run_s: i64) -> Value {
    json!({"terminated": {"reason": reason, "message": "canary", "exitCode": 7, "startedAt": ago(100 + run_s), "finishedAt": ago(100)}})
}

fn pod_with(state: &Value, last: &Value, restarts: u32, unready_s: i64) -> Value {
    json!({
        "metadata": {"name": "app0-x", "ownerReferences": [{"kind": "DaemonSet", "name": "app0"}]},
        "spec": {"nodeName": "w1"},
        "status": {
            "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": ago(unready_s)}],
            "containerStatuses": [{"name": "main", "restartCount": restarts, "state": state, "lastState": last}],
        },
    })
}

fn fails(pod: &Value, node: Node) -> bool {
    let pod: Pod = from_value(pod.clone()).unwrap();
    Record::default()
        .observe(&Workload::default(), &[pod], &[node], NOW_S)
        .is_some()
}

fn daemon_sets(count: usize) -> Manifests {
    let objects = (0..count).map(|index| ObjectRef {
        api_version: "apps/v1".to_owned(),
        kind: "DaemonSet".to_owned(),
        namespace: String::new(),
        name: format!("app{index}"),
    });
    let set = ManifestSet {
        objects: objects.collect(),
        ..ManifestSet::default()
    };
    Manifests {
        sets: [("apps".to_owned(), set)].into(),
        ..Manifests::default()
    }
}

fn daemon_set(pods: u32) -> Value {
    let status = json!({"desiredNumberScheduled": 2, "currentNumberScheduled": pods, "updatedNumberScheduled": pods, "numberAvailable": pods});
    json!({"kind": "DaemonSet", "status": status})
}

#[test]
fn a_crash_loop_lasts_from_the_third_crash_until_a_longer_run() {
    for (state, last, restarts, expected) in [
        (waiting("CrashLoopBackOff"), exited("Error", 1), 1, false),
        (running(1), exited("Error", 1), 2, false),
        (exited("Error", 1), exited("Error", 1), 2, true),
        (waiting("CrashLoopBackOff"), exited("Error", 1), 2, true),
        (running(1), exited("Error", 1), 3, true),
        (running(90), exited("OOMKilled", 80), 3, true),
        (running(90), exited("Error", 1), 3, false),
        (running(1), exited("Error", 86_400), 9, false),
        (running(1), exited("Unknown", 30), 9, false),
    ] {
        let pod = pod_with(&state, &last, restarts, 0);
        assert_eq!(fails(&pod, node("w1", &[], "True")), expected, "{pod}");
    }
}

#[test]
fn a_pod_is_stuck_after_a_deadline_unless_its_node_is_the_cause() {
    for (reason, unready_s, ready, node_s, expected) in [
        ("ImagePullBackOff", 59, "True", 900, false),
        ("ImagePullBackOff", 60, "True", 900, true),
        ("ImagePullBackOff", 60, "False", 900, true),
        ("ImagePullBackOff", 900, "Unknown", 900, false),
        ("ContainerCreating", 599, "True", 900, false),
        ("ContainerCreating", 600, "True", 900, true),
        ("ContainerCreating", 900, "False", 900, false),
        ("ContainerCreating", 900, "True", 5, false),
    ] {
        let pod = pod_with(&waiting(reason), &json!({}), 0, unready_s);
        let condition =
            json!({"type": "Ready", "status": ready, "lastTransitionTime": ago(node_s)});
        let node =
            from_value(json!({"metadata": {"name": "w1"}, "status": {"conditions": [condition]}}));
        assert_eq!(fails(&pod, node.unwrap()), expected, "{pod} {condition}");
    }
}

#[test]
fn a_fault_that_the_nodes_explain_is_an_advisory() {
    let ready = |spec: Value| -> Node {
        from_value(
            json!({"spec": spec, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        )
        .unwrap()
    };
    let tainted = |key: &str| ready(json!({"taints": [{"key": key, "effect": "NoSchedule"}]}));
    let workload: Workload = from_value(
        json!({"spec": {"template": {"spec": {"tolerations": [{"key": "tolerated"}]}}}, "status": {"availableReplicas": 1}}),
    )
    .unwrap();
    for (nodes, expected) in [
        (vec![], [true, true]),
        (vec![ready(json!({"unschedulable": true}))], [true, true]),
        (vec![tainted("other")], [true, true]),
        (vec![tainted("tolerated")], [false, false]),
        (
            vec![ready(json!({})), node("w2", &[], "Unknown")],
            [false, true],
        ),
    ] {
        let faults = [Fault::NotCreated, Fault::DeadlineExceeded];
        assert_eq!(
            faults.map(|fault| node_cause(&workload, &fault, &nodes).is_some()),
            expected,
            "{nodes:?}"
        );
    }
}

#[test]
fn a_lost_node_does_not_excuse_a_workload_without_any_available_pod() {
    let nodes = [node("w1", &[], "True"), node("w2", &[], "Unknown")];
    assert_eq!(
        node_cause(&Workload::default(), &Fault::DeadlineExceeded, &nodes),
        None
    );
}

#[test]
fn a_node_selector_must_match_one_of_the_existing_nodes() {
    let workload = json!({"kind": "DaemonSet", "spec": {"template": {"spec": {"nodeSelector": {"pool": "a"}}}}});
    let workload: Workload = from_value(workload).unwrap();
    let nodes: [Node; 2] =
        ["b", "a"].map(|pool| from_value(json!({"metadata": {"labels": {"pool": pool}}})).unwrap());
    assert_eq!(
        [0, 1, 2].map(|count| workload.matches_no_node(&nodes[..count])),
        [false, true, false]
    );
}

#[test]
fn missing_pods_are_a_fault_after_a_minute_without_progress() {
    let mut record = Record::default();
    let results = [(0, 0), (0, 59), (0, 60), (1, 70), (2, 200)].map(|(pods, now_s)| {
        let workload: Workload = from_value(daemon_set(pods)).unwrap();
        let fault = record.observe(&workload, &[], &[], now_s);
        record.conclusive.then_some(fault.is_some())
    });
    assert_eq!(results, [None, None, Some(true), Some(false), Some(false)]);
}

#[tokio::test]
async fn a_new_leader_finds_a_loop_between_crashes_and_keeps_it_while_the_api_fails() {
    let (api, server) = crate::fake::start();
    let pod = pod_with(&running(1), &exited("canary", 1), 5, 0);
    server.lock().unwrap().put(DAEMON_SET, daemon_set(2));
    server.lock().unwrap().put(PODS, json!({"items": [pod]}));
    let (manifests, nodes) = (daemon_sets(1), [node("w1", &[], "True")]);
    let mut rollouts = Rollouts::default();
    rollouts
        .pass(&api, &manifests, &nodes, NOW_S)
        .await
        .unwrap();
    let (problems, _) = rollouts.findings().unwrap();
    assert_eq!(problems[0].subject, "DaemonSet default/app0");
    assert!(problems[0].text.contains("exit code 7"));
    assert!(
        problems[0]
            .advice
            .contains("`kubectl -n default logs app0-x -c main`")
    );
    assert!(!format!("{problems:?}").contains("canary"));

    server
        .lock()
        .unwrap()
        .errors
        .insert("GET".to_owned(), (500, String::new()));
    rollouts
        .pass(&api, &manifests, &nodes, NOW_S)
        .await
        .unwrap_err();
    assert_eq!(rollouts.findings().unwrap().0, problems);

    server.lock().unwrap().errors.clear();
    // Once it has recovered, its Pods are no longer listed.
    for requests in [2, 1] {
        server.lock().unwrap().requests.clear();
        rollouts
            .pass(&api, &manifests, &nodes, NOW_S + 90)
            .await
            .unwrap();
        assert_eq!(rollouts.findings(), Some((vec![], vec![])));
        assert_eq!(server.lock().unwrap().requests.len(), requests);
    }
}

#[tokio::test]
async fn many_workloads_are_examined_over_several_passes() {
    let (api, server) = crate::fake::start();
    let (manifests, mut rollouts) = (daemon_sets(WORKLOADS_PER_PASS + 1), Rollouts::default());
    for conclusive in [false, true] {
        server.lock().unwrap().requests.clear();
        rollouts.pass(&api, &manifests, &[], NOW_S).await.unwrap();
        assert_eq!(server.lock().unwrap().requests.len(), WORKLOADS_PER_PASS);
        assert_eq!(rollouts.findings().is_some(), conclusive);
    }
}

#[tokio::test]
async fn a_job_is_a_problem_only_while_it_has_failed() {
    let (api, server) = crate::fake::start();
    let (mut manifests, mut rollouts) = (daemon_sets(0), Rollouts::default());
    let job = ObjectRef {
        api_version: "batch/v1".to_owned(),
        kind: "Job".to_owned(),
        namespace: String::new(),
        name: "migrate".to_owned(),
    };
    manifests.sets.get_mut("apps").unwrap().objects = [job].into();
    let failed = "in the manifest set apps, Job default/migrate has failed";
    for (kind, reason, expected) in [
        ("Suspended", "JobSuspended", None),
        (
            "Failed",
            "BackoffLimitExceeded",
            Some("BackoffLimitExceeded"),
        ),
        ("Failed", "canary", Some("unknown reason")),
        ("Complete", "", None),
    ] {
        let conditions = json!([{"type": kind, "status": "True", "reason": reason}]);
        let path = "/apis/batch/v1/namespaces/default/jobs/migrate";
        server
            .lock()
            .unwrap()
            .put(path, json!({"status": {"conditions": conditions}}));
        rollouts.pass(&api, &manifests, &[], NOW_S).await.unwrap();
        let text = rollouts.findings().unwrap().0.pop().map(|found| found.text);
        assert_eq!(text, expected.map(|reason| format!("{failed} ({reason})")));
    }
}

#[tokio::test]
async fn a_workload_whose_pods_are_refused_names_the_label() {
    let cron_job = "/apis/batch/v1/namespaces/default/cronjobs/app0";
    let job = "/apis/batch/v1/namespaces/default/jobs/app0";
    for (version, kind) in [
        ("apps", "DaemonSet"),
        ("batch", "Job"),
        ("batch", "CronJob"),
    ] {
        for message in ["violates PodSecurity canary", "exceeded quota"] {
            let (api, server) = crate::fake::start();
            {
                let mut server = server.lock().unwrap();
                server.put(DAEMON_SET, daemon_set(0));
                server.put(PODS, json!({"items": []}));
                server.put(job, json!({}));
                server.put(cron_job, json!({"status": {"active": [{"name": "app0"}]}}));
                let refusal = (403, message.to_owned());
                server.errors.insert("POST".to_owned(), refusal);
            }
            let (mut manifests, mut rollouts) = (daemon_sets(0), Rollouts::default());
            let object = ObjectRef {
                api_version: format!("{version}/v1"),
                kind: kind.to_owned(),
                namespace: String::new(),
                name: "app0".to_owned(),
            };
            manifests.sets.get_mut("apps").unwrap().objects = [object].into();
            for now_s in [NOW_S, NOW_S + GRACE_S] {
                rollouts.pass(&api, &manifests, &[], now_s).await.unwrap();
            }
            let problems = format!("{:?}", rollouts.findings().unwrap().0);
            let label = "namespace default pod-security.kubernetes.io/enforce=privileged";
            let is_refused = message.contains("PodSecurity");
            assert_eq!(problems.contains(label), is_refused, "{kind}: {problems}");
            assert!(!problems.contains("canary"));
        }
    }
}
