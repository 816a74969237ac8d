//! On every member: tells a loop's own failure from an outage of the API, and collects what the API client could not read.

use std::time::Duration;

use khactl_agent_pki::api_client::api;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;

const INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn run(member: &Member) {
    loop {
        time::tick(INTERVAL).await;
        if !member.cluster.state().runs_etcd() {
            continue;
        }
        let (client, log) = (api(member).await, &member.task_log);
        log.note_own("create its Kubernetes client", client.as_ref().err());
        let Ok(api) = client else { continue };
        log.results()
            .record_unreadable(api.take_unreadable(), time::boot_ms());
        let has_failures = log.results().has_api_failures(time::boot_ms());
        if has_failures
            && let Err(error) = api.ready().await
            && error.code().is_none_or(|code| code >= 500)
        {
            log.results().forget_api_failures();
        }
    }
}
