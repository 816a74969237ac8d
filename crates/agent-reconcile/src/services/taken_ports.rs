//! Reports the Services and Pods that redirect a reserved port. It reads only the feed's copies, because such an object can block the API.

use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_plan::failover::services::{ReservedPorts, claims_on_vip};

use super::INTERVAL;
use super::feed::Feed;

/// The key in the leader's view.
const LOOP: &str = "ports";

pub(super) async fn run(member: &Member, feed: &Feed) {
    let (mut current, own) = (CurrentSpec::default(), &member.cluster.record);
    loop {
        time::tick(INTERVAL).await;
        let state = member.cluster.state();
        let Some(spec) = current.of(&state) else {
            continue;
        };
        let reserved = ReservedPorts::new(&spec, state.hosts.values().map(|host| host.address));
        let (services, pods) = (feed.services.objects.borrow(), feed.pods.objects.borrow());
        let pods = pods.iter().flatten().map(|(_, pod)| pod);
        let taken = reserved.taken_by_pods((&own.host_name, own.address), pods);
        member.workloads.port_problems.send_replace(taken);

        let leads = member.cluster.raft_view().leading;
        let findings = services.as_ref().filter(|_| leads).map(|all| {
            let (mut problems, advisories) = claims_on_vip(&spec, all.values());
            problems.extend(reserved.taken_by_services(all.values()));
            (problems, advisories)
        });
        super::show(member, LOOP, findings);
    }
}
