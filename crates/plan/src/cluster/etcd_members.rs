//! Matches etcd's member list with the cluster's hosts.

use khactl_model::facts::EtcdMemberFact;
use khactl_model::state::Host;

use crate::cluster::cx::ClusterCx;

/// etcd's id of the member that a host has, by etcd's own list.
pub(crate) fn listed(cx: &ClusterCx<'_>, host: &Host) -> Result<Option<u64>, String> {
    match cx.etcd_members {
        None => Err("etcd's member list is unavailable".to_owned()),
        Some(members) => Ok(member_of(host, members).map(|member| member.id)),
    }
}

/// A host that has moved keeps its member's id before etcd knows its new URL.
fn is_of(member: &EtcdMemberFact, host: &Host) -> bool {
    member.id == host.etcd.member_id || member.peer_urls.contains(&host.etcd_peer_url())
}

pub(crate) fn member_of<'a>(
    host: &Host,
    members: &'a [EtcdMemberFact],
) -> Option<&'a EtcdMemberFact> {
    members.iter().find(|member| is_of(member, host))
}

pub(crate) fn host_of<'a>(member: &EtcdMemberFact, hosts: &[&'a Host]) -> Option<&'a Host> {
    hosts.iter().find(|host| is_of(member, host)).copied()
}
