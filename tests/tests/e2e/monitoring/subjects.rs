//! Two failing manifest sets have an alert each, which outlasts the leader.

use khactl_model::event::Event;
use khactl_tests::{Cluster, SOON, until};

use super::await_events;
use super::webhook::Webhook;

pub(super) fn check(cluster: &Cluster, webhook: &Webhook) {
    let fingerprint = |set: &str| format!("e2emonitor/KHA3203//{set}");
    let await_alert = |set: &str, firing: bool| {
        until(
            &format!("the alert of {set} has firing={firing}"),
            SOON,
            || (webhook.firing().contains(&fingerprint(set)) == firing).then_some(()),
        );
    };
    for set in ["first", "second"] {
        let object = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {set}}}, data: {{a: 1}}}}"
        );
        cluster.sh(
            "cp1",
            &format!("echo '{object}' | khactl manifests apply {set} -f - --no-wait"),
        );
    }
    await_alert("first", true);
    await_alert("second", true);

    let status = cluster.await_status("there is a leader", |status| status.leader.is_some());
    let next = if status.leader.as_deref() == Some("cp1") {
        "cp2"
    } else {
        "cp1"
    };
    until("the next leader has copied the alerts", SOON, || {
        let copy = cluster
            .run(next, "cat", &["/var/lib/khactl/state/alerts.json"])
            .stdout;
        let ledger: serde_json::Value = serde_json::from_str(&copy).ok()?;
        let is_firing = |key: &str| ledger["with_subject"][key]["phase"] == "firing";
        (is_firing("KHA3203//first") && is_firing("KHA3203//second")).then_some(())
    });
    cluster.khactl(next, &["leader", "transfer", next]).ok();
    let status = cluster.khactl(next, &["status"]).stdout;
    assert_eq!(status.matches("KHA3203").count(), 2, "{status}");
    for set in ["first", "second"] {
        let statuses = webhook.statuses(&fingerprint(set));
        assert!(
            statuses.iter().all(|status| status == "firing"),
            "{set}: {statuses:?}"
        );
        cluster
            .khactl(next, &["manifests", "delete", set, "--yes"])
            .ok();
        await_alert(set, false);
    }

    let filters = ["--host", next, "--kind", "leader-elected"];
    let events = await_events(cluster, "cp3", &filters, "the election", |events| {
        !events.is_empty()
    });
    let passes = |event: &Event| event.host == next && event.kind == "leader-elected";
    assert!(events.iter().all(passes), "{events:#?}");
    let unknown = cluster.run("cp3", "khactl", &["events", "--kind", "crash"]);
    assert!(
        !unknown.is_ok() && unknown.stderr.contains("component-exited"),
        "{unknown}"
    );
}
