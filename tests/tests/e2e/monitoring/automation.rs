//! `khactl automation`, with and without a quorum.

use khactl_model::automation::Overview;
use khactl_tests::{Cluster, SOON, until};

use super::{await_events, curl};

#[track_caller]
fn automation(cluster: &Cluster, host: &str, arguments: &[&str]) -> Overview {
    let command = [&["automation"], arguments].concat();
    serde_json::from_str(&cluster.khactl(host, &command).ok()).unwrap()
}

fn members<'a>(overview: &'a Overview, state: &str) -> Vec<&'a str> {
    let matching = overview.members.iter().filter(|host| host.state == state);
    matching.map(|host| host.name.as_str()).collect()
}

fn status_shows_pause(cluster: &Cluster, host: &str) -> bool {
    cluster.khactl(host, &["status"]).stdout.contains("KHA4740")
}

/// Reads the metric, because the command would itself spread the pause.
#[track_caller]
fn await_paused(cluster: &Cluster, host: &str, is_paused: bool) {
    let wanted = format!("khactl_automation_paused {}", u8::from(is_paused));
    until(&format!("{host} reports {wanted}"), SOON, || {
        let (_, metrics) = curl(cluster, host, "127.0.0.1:9440/metrics");
        metrics.lines().any(|line| line == wanted).then_some(())
    });
}

/// `host` runs the only agent.
pub(crate) fn pause_alone(cluster: &Cluster, host: &str) {
    let paused = automation(cluster, host, &["pause", "--for=1h"]);
    assert_eq!(members(&paused, "paused"), [host]);
    assert_eq!(members(&paused, "unreachable").len(), 2);
    assert!(!paused.replicated);
    assert!(status_shows_pause(cluster, host));
}

/// `host` was down during [`pause_alone`].
pub(crate) fn resume_after_return(cluster: &Cluster, host: &str) {
    await_paused(cluster, host, true);
    automation(cluster, host, &["resume"]);
    for name in cluster.names() {
        await_paused(cluster, &name, false);
    }
    assert!(!status_shows_pause(cluster, host));
}

pub(crate) fn check(cluster: &Cluster) {
    let pause = |duration: &str| cluster.khactl("cp1", &["automation", "pause", "--for", duration]);
    pause("25h").refused_with("KHA4741");
    assert!(!pause("0s").is_ok() && !pause("soon").is_ok());
    assert_eq!(automation(cluster, "cp1", &[]).paused_until_ms, None);

    let paused = automation(cluster, "cp2", &["pause", "--for=24h"]);
    assert_eq!(members(&paused, "paused"), ["cp1", "cp2", "cp3"]);
    for (name, state) in [("move-vip", "paused"), ("take-over-vip", "on")] {
        assert!(
            paused
                .actions
                .iter()
                .any(|it| it.name == name && it.state == state)
        );
    }
    assert!(status_shows_pause(cluster, "cp3"));
    until("the pause is in the log", SOON, || {
        automation(cluster, "cp3", &[]).replicated.then_some(())
    });
    pause("2s").ok();
    await_events(
        cluster,
        "cp3",
        &["--kind=change"],
        "the pause and its end",
        |events| {
            let has = |text: &str| events.iter().any(|event| event.message.contains(text));
            has("was paused until") && has("was resumed") && has("has expired")
        },
    );
    await_paused(cluster, "cp3", false);

    // Without a quorum, only the host's own file can keep the pause.
    cluster.kill_agent("cp2");
    cluster.kill_agent("cp3");
    pause_alone(cluster, "cp1");
    cluster.kill_agent("cp1");
    cluster.start_agent("cp1");
    await_paused(cluster, "cp1", true);
    cluster.start_agent("cp2");
    cluster.start_agent("cp3");
    cluster.await_ready(3);
    resume_after_return(cluster, "cp3");
}
