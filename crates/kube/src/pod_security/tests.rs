use super::*;

const PATHS: &str = "/apis/apps/v1/daemonsets /apis/apps/v1/deployments /apis/apps/v1/statefulsets \
    /apis/batch/v1/cronjobs /apis/batch/v1/jobs /apis/apps/v1/replicasets \
    /api/v1/replicationcontrollers /api/v1/podtemplates /api/v1/pods";

fn pod(name: &str) -> Value {
    json!({
        "metadata": {"namespace": "a", "name": name, "annotations": {"note": name}},
        "spec": {
            "nodeName": name,
            "hostPID": true,
            "containers": [{"name": "main", "env": [{"name": "PASSWORD", "value": name}]}],
            "volumes": [{"name": name, "hostPath": {"path": "/"}}],
        },
    })
}

#[test]
fn a_warning_is_shortened_to_the_names_of_its_checks() {
    let warning = r#"299 - "would violate PodSecurity \"baseline:latest\": host namespaces (hostPID=true), hostPath volumes (volumes \"a\", \"b\")""#;
    assert_eq!(
        failed_checks(warning).as_deref(),
        Some("host namespaces, hostPath volumes")
    );
    assert_eq!(
        failed_checks(&warning.replace("baseline", "restricted")),
        None
    );
}

#[tokio::test]
async fn pods_of_one_workload_count_once_and_earlier_revisions_do_not_count() {
    let (api, server) = crate::fake::start();
    let owner = json!([{"kind": "Deployment", "name": "web"}]);
    let history = json!({
        "metadata": {"namespace": "a", "name": "web-1", "ownerReferences": owner},
        "spec": {"replicas": 0, "template": {"spec": {"hostIPC": true}}},
    });
    let finished = json!({
        "metadata": {"namespace": "a", "name": "debug"},
        "spec": {"hostPID": true}, "status": {"phase": "Succeeded"},
    });
    let mut elsewhere = pod("three");
    elsewhere["metadata"]["namespace"] = "labeled".into();
    for path in PATHS.split(' ') {
        let items = match path.rsplit('/').next().unwrap() {
            "pods" => json!([pod("one"), pod("two"), elsewhere, finished]),
            "replicasets" => json!([history]),
            _ => json!([]),
        };
        server.lock().unwrap().put(path, json!({"items": items}));
    }
    let namespaces = ["a".to_owned()].into();
    let found = workloads::templates(&api, &namespaces).await.unwrap();
    let [(template, users)] = found.as_slice() else {
        panic!("{found:?}");
    };
    assert_eq!(*users, [("a".to_owned(), "Pod one".to_owned())].into());
    assert!(template.contains("hostPath") && !template.contains("PASSWORD"));
}

#[tokio::test]
async fn an_api_server_that_does_not_validate_is_no_evidence_for_or_against_a_workload() {
    let users = [("a".to_owned(), "Pod one".to_owned())].into();
    let templates = vec![(workloads::reduced(&pod("one")).to_string(), users)];
    for code in [201, 403, 500] {
        let (api, server) = crate::fake::start();
        let answer = ("POST".to_owned(), (code, String::new()));
        server.lock().unwrap().errors.extend([answer]);
        let failure = validate(&api, &templates).await.unwrap_err();
        assert_eq!(failure.0, "have the API server validate a workload");
    }
}
