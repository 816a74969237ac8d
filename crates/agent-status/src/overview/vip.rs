//! The VIP part of the status: how it is fenced, whether the hosts support the lease duration, and why a host does not hold it.

use khactl_errors::codes;
use khactl_model::facts::{HostReport, VipFact};
use khactl_model::spec::Profile;
use khactl_model::state::{ClusterState, Host};
use khactl_model::status::Problem;
use khactl_plan::Delay;

use super::{SILENT_MS, View};

/// "holds", or khavip's reason for not holding the VIP.
pub(super) fn membership(vip: &VipFact) -> String {
    if vip.holding {
        "holds".to_owned()
    } else {
        vip.reason.clone()
    }
}

/// Summarizes the kernel gates of all reporting hosts.
pub(super) fn fencing(view: &View<'_>) -> String {
    let gates: Vec<_> = fresh(view)
        .filter(|(_, vip)| !vip.gate.kind.is_empty())
        .collect();
    let weaker = |kind: &str| -> Vec<String> {
        gates
            .iter()
            .filter(|(_, vip)| vip.gate.kind == kind)
            .map(|(id, _)| name(view.state, *id))
            .collect()
    };
    let (nft, none) = (weaker("nft"), weaker("none"));
    let mut parts = match gates.len() - nft.len() - none.len() {
        0 => Vec::new(),
        _ => vec!["kernel gate".to_owned()],
    };
    // The reason for a weaker gate is listed among the problems.
    for (hosts, instead) in [(nft, "nftables' timeout"), (none, "no gate")] {
        if !hosts.is_empty() {
            parts.push(format!("weak on {}: {instead}", hosts.join(", ")));
        }
    }
    parts.join("; ")
}

/// The fastest profile that every reporting host supports.
pub(super) fn supported_profile(view: &View<'_>) -> String {
    let delays: Vec<_> = fresh(view).filter_map(|(_, vip)| Delay::of(vip)).collect();
    let all = |profile: &Profile| {
        delays
            .iter()
            .all(|delay| delay.supports(profile.lease_ms()))
    };
    [Profile::Fast, Profile::Lan, Profile::Wan]
        .into_iter()
        .find(|profile| !delays.is_empty() && all(profile))
        .map(|profile| profile.name().to_owned())
        .unwrap_or_default()
}

/// Reports weak fencing, and a lease that is too short for the host.
pub(super) fn problems(view: &View<'_>, host: &Host, report: &HostReport) -> Vec<Problem> {
    let Some(vip) = &report.vip else {
        return Vec::new();
    };
    let mut problems = Vec::new();
    let weak = match vip.gate.kind.as_str() {
        "none" => Some((
            "no kernel gate blocks VIP traffic",
            "if khavip hangs, the host keeps the VIP until the address lifetime expires; fix the cause above or install \
             nftables, then run `pkill khavip`: it restarts with the best available gate",
        )),
        // See docs/internals/lease.md, G3.
        "nft" => Some((
            "nftables blocks VIP traffic after a timeout instead of at a deadline",
            "if khavip stalls while setting the timeout, the host keeps the VIP that much longer; fix the cause above, \
             then run `pkill khavip`: it restarts with the best available gate",
        )),
        _ => None,
    };
    if let Some((what, advice)) = weak {
        let text = format!("fencing is weak: {what}: {}", vip.gate.reason);
        problems.push(
            Problem::new(codes::FENCING_WEAK, text)
                .on(&host.name)
                .with_advice(advice),
        );
    }
    let delay = Delay::of(vip).filter(|delay| view.lease_ms > 0 && !delay.supports(view.lease_ms));
    if let Some(delay) = delay {
        let supported_profile = delay
            .profile()
            .map_or("no profile".to_owned(), |p| format!("profile {}", p.name()));
        let text = format!(
            "a lease of {} ms is too short for this host: a majority responds within {} and the \
             lease thread wakes up at most {} late; the host supports {supported_profile}",
            view.lease_ms,
            millis(delay.round_trip_us),
            millis(delay.lateness_us)
        );
        problems.push(Problem::new(codes::LEASE_TOO_SHORT, text).on(&host.name));
    }
    problems
}

fn fresh<'a>(view: &View<'a>) -> impl Iterator<Item = (u64, &'a VipFact)> {
    view.reports
        .values()
        .filter(|(_, age)| *age < SILENT_MS)
        .filter_map(|(report, _)| Some((report.host_id, report.vip.as_ref()?)))
}

fn name(state: &ClusterState, id: u64) -> String {
    state
        .host_by_id(id)
        .map_or_else(|| format!("host {id}"), |host| host.name.clone())
}

fn millis(us: u32) -> String {
    format!("{}.{} ms", us / 1_000, us % 1_000 / 100)
}
