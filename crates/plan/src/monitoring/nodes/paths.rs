//! Assesses the hosts' probes of the built-in network, and blames a host, a pair or the network as a whole.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use khactl_errors::{codes, counted};
use khactl_model::health::LinkStatus;
use khactl_model::nodes::{PATH_SETTLE_MS, PeerPath, PodNetworkStatus, VXLAN_PORT};
use khactl_model::spec::NodesSpec;
use khactl_model::status::Problem;

use super::{NodesView, Phase};

const LISTED_MAX: usize = 20;

/// Two hosts, in the order of their names.
type Pair<'a> = [&'a str; 2];

#[derive(Debug, Clone, Copy)]
struct Probe<'a> {
    from: &'a str,
    to: &'a str,
    path: PeerPath,
    port: u16,
}

#[derive(Debug, Default)]
pub(super) struct Paths<'a> {
    /// The hosts whose Pods are cut off from some others.
    pub(super) affected: BTreeSet<&'a str>,
    /// Those of them that are to blame, and whose typical path carries nothing.
    pub(super) down: BTreeSet<&'a str>,
    /// The network as a whole is to blame.
    pub(super) most_are_affected: bool,
    /// The hosts of which nothing can be said now. The empty name stands for the whole network.
    pub(super) unknown: BTreeSet<&'a str>,
    pub(super) problems: Vec<Problem>,
    measured: usize,
    faults: Vec<Probe<'a>>,
}

impl<'a> Paths<'a> {
    pub(super) fn assess(view: &NodesView<'a>) -> Self {
        let mut paths = Self::default();
        let port = view.spec.nodes.as_ref().and_then(|nodes| nodes.vxlan_port);
        let mut hosts: BTreeMap<IpAddr, (&str, &[PeerPath])> = BTreeMap::new();
        for (name, record) in &view.state.nodes.records {
            match (view.phase(name, record), witness(view, name)) {
                (Phase::Maintenance | Phase::Removing, _) => {}
                (Phase::Rebooting | Phase::Updating, _) | (_, None) => {
                    paths.unknown.insert(name);
                }
                (_, Some(own)) => {
                    hosts.insert(record.address, (name, own));
                }
            }
        }
        let mut pairs: BTreeSet<Pair<'_>> = BTreeSet::new();
        for (address, &(from, own)) in &hosts {
            for path in own.iter().filter(|path| path.is_measured()) {
                let Some(&(to, theirs)) = hosts.get(&path.address).filter(|(to, _)| *to != from)
                else {
                    continue;
                };
                // A probe needs both directions, so an answer to the peer's own shows that this result is outdated or wrong.
                let is_refuted = path.carried == 0
                    && (theirs.iter()).any(|back| back.address == *address && back.carried > 0);
                let probe = Probe {
                    from,
                    to,
                    path: *path,
                    port: port.unwrap_or(VXLAN_PORT),
                };
                pairs.insert(probe.pair());
                paths.measured += 1;
                paths
                    .faults
                    .extend((!path.is_whole() && !is_refuted).then_some(probe));
            }
        }
        if pairs.is_empty() && !paths.unknown.is_empty() {
            paths.unknown.insert("");
        }
        if !paths.faults.is_empty() {
            paths.blame(&pairs, hosts.len());
        }
        paths
    }

    /// A host is to blame if most of its pairs fail. Those of a host that is blamed already do not count against the others.
    fn blame(&mut self, pairs: &BTreeSet<Pair<'a>>, hosts: usize) {
        let mut faulty: BTreeMap<Pair<'_>, Vec<Probe<'_>>> = BTreeMap::new();
        for probe in &self.faults {
            faulty.entry(probe.pair()).or_default().push(*probe);
        }
        let faulty_pairs = faulty.len();
        let mut peers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for [one, other] in pairs {
            peers.entry(one).or_default().push(other);
            peers.entry(other).or_default().push(one);
        }
        let mut suspects: Vec<_> = peers.into_iter().collect();
        suspects.sort_by_cached_key(|(host, peers)| {
            let bad = peers
                .iter()
                .filter(|peer| faulty.contains_key(&pair(host, peer)));
            Reverse(bad.count() * 1_000 / peers.len())
        });
        for (host, mut peers) in suspects {
            peers.retain(|peer| !self.affected.contains(peer));
            let total = peers.len();
            peers.retain(|peer| faulty.contains_key(&pair(host, peer)));
            if peers.len() < 2 || peers.len() * 2 <= total {
                continue;
            }
            let removed = peers
                .iter()
                .filter_map(|peer| faulty.remove(&pair(host, peer)));
            let mut probes: Vec<_> = removed.flatten().collect();
            // Only the probes toward a host test its address.
            if probes.iter().any(|probe| probe.to == host) {
                probes.retain(|probe| probe.to == host);
            }
            let scope = format!("between it and {} of the {total} hosts tested", peers.len());
            let found = problem(host, "", &scope, probes);
            self.down
                .extend((found.code != codes::OVERLAY_PATH_MTU).then_some(host));
            self.problems.push(found);
            self.affected.insert(host);
        }
        for ([one, other], probes) in faulty {
            let scope = format!("between it and {other}");
            self.problems.push(problem(one, other, &scope, probes));
            self.affected.extend([one, other]);
        }
        if self.problems.len() > 1 && self.affected.len() * 2 > hosts {
            self.most_are_affected = true;
            let tested = counted(pairs.len(), "pair", "pairs");
            let scope = format!("for most hosts, in {faulty_pairs} of the {tested} tested");
            self.problems = vec![problem("", "", &scope, self.faults.clone())];
        }
    }

    pub(super) fn status(&self) -> PodNetworkStatus {
        let link = |probe: &Probe<'_>| LinkStatus {
            from: probe.from.to_owned(),
            to: probe.to.to_owned(),
            state: match (probe.path.carried, probe.path.underlay) {
                (0, true) => "blocked",
                (0, false) => "down",
                _ => "mtu",
            }
            .to_owned(),
            detail: probe.detail(),
            ..LinkStatus::default()
        };
        PodNetworkStatus {
            measured: self.measured,
            faulty: self.faults.len(),
            faults: self.faults.iter().take(LISTED_MAX).map(link).collect(),
        }
    }
}

/// The paths of a host whose network is known to be set up. An agent that does not probe has none.
///
/// A host that fails stops reporting before a fault of its paths has settled. One that has just returned has no results yet, while
/// the others may still report its absence.
fn witness<'a>(view: &NodesView<'a>, name: &str) -> Option<&'a [PeerPath]> {
    let report = view.facts.report(name, view.boot_ms)?;
    let is_current = view.facts.silent_ms(name, view.boot_ms) < PATH_SETTLE_MS;
    let has_settled = report.paths.is_empty() || report.paths.iter().any(PeerPath::is_measured);
    (report.healthy && is_current && has_settled).then_some(&report.paths)
}

fn pair<'a>(one: &'a str, other: &'a str) -> Pair<'a> {
    [one.min(other), one.max(other)]
}

impl<'a> Probe<'a> {
    fn pair(&self) -> Pair<'a> {
        pair(self.from, self.to)
    }

    fn detail(&self) -> String {
        let PeerPath {
            address,
            mtu,
            carried,
            underlay,
        } = self.path;
        let port = self.port;
        match (carried, underlay) {
            (0, true) => format!("{address} answers a ping, but nothing on port {port}/udp"),
            (0, false) => format!("{address} answers neither a ping nor on port {port}/udp"),
            _ => {
                format!("packets larger than {carried} bytes are lost, and the Pods' MTU is {mtu}")
            }
        }
    }
}

/// The typical one of `probes`, which is not empty, names the cause. Of several sizes, the smallest is the one that passes everywhere.
fn problem(host: &str, subject: &str, scope: &str, mut probes: Vec<Probe<'_>>) -> Problem {
    probes.sort_by_key(|probe| (probe.path.carried, probe.path.underlay));
    let typical = probes[(probes.len() - 1) / 2];
    let sized = probes.iter().find(|probe| probe.path.carried > 0);
    let probe = *sized
        .filter(|_| typical.path.carried > 0)
        .unwrap_or(&typical);
    let Probe {
        from,
        to,
        path,
        port,
    } = probe;
    let (code, fault, advice) = match (path.carried, path.underlay) {
        (0, true) => (
            codes::OVERLAY_PORT_BLOCKED,
            "is blocked",
            format!(
                "allow {port}/udp in both directions between all hosts, in their firewalls and in any security group; if the network itself drops it, set spec.nodes.vxlanPort"
            ),
        ),
        (0, false) => (
            codes::OVERLAY_HOST_UNREACHABLE,
            "has no connection",
            format!(
                "if the other hosts cannot reach {to} at {}, set advertiseAddress in its /etc/khactl/khad.yaml and join it again with \
                 a new token; otherwise allow {port}/udp in both directions between all hosts",
                path.address
            ),
        ),
        (carried, _) => {
            let mut advice = "correct the MTU of the hosts' interfaces, or of the switch ports and tunnels between them".to_owned();
            if carried >= NodesSpec::MTU_MIN.into() {
                advice = format!(
                    "{advice}; or set spec.nodes.mtu to {carried} with `khactl config edit`"
                );
            }
            (codes::OVERLAY_PATH_MTU, "has too small a path MTU", advice)
        }
    };
    let text = format!(
        "the pod network {fault} {scope}: from {from} to {to}, {}",
        probe.detail()
    );
    Problem::new(code, text)
        .on(host)
        .about(subject)
        .with_advice(advice)
}
