//! A cluster that is observed by the VIP oracle and by a client that sends 500 requests a second.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use khactl_lab::measure::{SampleKind, now_us, tally};
use khactl_lab::oracle::{Answers, Oracle, PROBE_INTERVAL, SILENT_AFTER};
use khactl_lab::{LabHost, Signal, VIP, VIP6};

use super::fault::{Fault, Placement};
use super::history::history;
use super::timeline::{Timeline, Turn};
use super::trial::{Seen, Trial};
use crate::cluster::Cluster;
use crate::probe::Probe;
use crate::random::Random;
use crate::view::COMPONENTS;
use crate::{LONG, SOON, until};

/// The balancer's port.
const PORT: u16 = 6443;

/// The number of consecutive answers after which the client counts as served.
const SERVED: usize = 50;

/// The longest period of any check that affects clients: khad's loops on a settled host, khavip's self-check, and keepalived in its
/// usual configuration.
pub const PERIOD: Duration = Duration::from_secs(1);

/// An overlap that a stray frame or two cannot explain: ten rounds of the oracle's queries.
const CLEAR_OVERLAP: Duration = PROBE_INTERVAL.saturating_mul(10);

/// A cluster that is watched. Its spec has both VIPs.
#[derive(Debug)]
pub struct Watched<'a> {
    cluster: &'a Cluster,
    oracle: Oracle,
    probe: Probe,
    /// The time up to which overlaps have been checked.
    checked_us: u64,
    /// How long the client keeps its full rate after a fault is undone.
    full_rate_for: Duration,
}

impl<'a> Watched<'a> {
    /// Starts observing, and waits until the cluster is healthy.
    #[track_caller]
    pub fn new(cluster: &'a Cluster) -> Self {
        let oracle = match Oracle::start(cluster.lab(), &[VIP.into(), VIP6.into()]) {
            Ok(oracle) => oracle,
            Err(error) => panic!("{error}: {:?}", std::error::Error::source(&error)),
        };
        let target = SocketAddr::from((VIP, PORT));
        let probe = match Probe::start(cluster.lab().client(), target) {
            Ok(probe) => probe,
            Err(error) => panic!("{error:#}"),
        };
        let mut watched = Self {
            cluster,
            oracle,
            probe,
            checked_us: now_us(),
            full_rate_for: Duration::MAX,
        };
        watched.settled();
        watched
    }

    /// Throttles the client when a recovery takes longer than this. The host then starts faster, but outages are measured less
    /// precisely.
    #[must_use]
    pub fn throttled_after(mut self, full_rate_for: Duration) -> Self {
        self.full_rate_for = full_rate_for;
        self
    }

    /// Throttles the client once an outage has lasted a second ([`Probe::back_off_in_outages`]).
    #[must_use]
    pub fn backing_off(self) -> Self {
        self.probe.back_off_in_outages();
        self
    }

    /// Waits for a full recovery: the client is served; every host runs every component, could hold the VIP and sees all API servers
    /// healthy; and all agree on the holder. Returns the holder.
    #[track_caller]
    pub fn settled(&mut self) -> String {
        let hosts = self.cluster.names().len();
        let began_us = now_us();
        let holder = until("the whole cluster is healthy again", LONG, || {
            let from_us = now_us();
            self.probe
                .set_throttled(time(from_us.saturating_sub(began_us)) > self.full_rate_for);
            let holder = self.cluster.whole_lease(hosts)?;
            let status = self.cluster.leaders_status()?;
            let ready = status.hosts.iter().all(|host| host.state == "ready");
            let runs_all = |host: &String| {
                let pids = self.cluster.component_pids(host);
                let sees_all = self
                    .cluster
                    .vip_status(host)
                    .is_some_and(|vip| vip.backends.iter().filter(|b| b.healthy).count() == hosts);
                sees_all && COMPONENTS.iter().all(|name| pids.contains_key(*name))
            };
            let healthy = ready
                && status.hosts.len() == hosts
                && self.cluster.names().iter().all(runs_all)
                && self.probe.successes_in_a_row(from_us) > 0
                && self.cluster.whole_lease(hosts).as_ref() == Some(&holder);
            healthy.then_some(holder)
        });
        self.probe.set_throttled(false);
        self.await_served(now_us());
        assert_eq!(
            self.cluster.holders(),
            [holder.as_str()],
            "whose khavip says that it holds the VIP"
        );
        holder
    }

    /// Injects a fault on the holder, undoes it, and waits until all is healthy again. Panics unless the VIP stayed or moved
    /// as expected for that fault.
    #[track_caller]
    pub fn trial(&mut self, fault: Fault, random: &mut Random) -> Trial {
        // The previous trial left the cluster healthy.
        let holder = until("all agree on the holder", SOON, || {
            self.cluster.whole_lease(self.cluster.names().len())
        });
        // Randomize the fault's phase relative to the periodic checks.
        thread::sleep(random.below(PERIOD));
        self.cluster.step(&format!("{}: {holder}", fault.name()));
        self.probe
            .forget_before(now_us().saturating_sub(us(PERIOD)));
        let injected = self.cluster.inject(fault, &holder);
        let injected_us = injected.at_us();
        let voter_back_us = injected.voter_back_us();
        self.await_holder(fault, &holder, injected_us);
        self.await_served(now_us());
        thread::sleep(fault.lasts());
        let undone_us = now_us();
        self.cluster.undo(injected);
        let last = self.settled();
        let over_us = now_us();
        let turns = self.turns(injected_us, over_us);
        let timeline = Timeline {
            fault,
            victim: &holder,
            turns: &turns,
            undone: time(undone_us),
            last: &last,
        };
        assert_eq!(timeline.violation(), None, "{}: {turns:?}", fault.name());
        let from_us = std::mem::replace(&mut self.checked_us, over_us);
        Trial {
            fault,
            during: self.seen(injected_us, undone_us),
            after: self.seen(undone_us, over_us),
            voter_in_time: voter_back_us.map(|back_us| timeline.lease_ran_at(time(back_us))),
            // Start at the end of the previous trial, so that the whole run is checked.
            overlaps: self.overlaps(from_us, over_us),
            history: history(time(injected_us), &turns, &self.probe.samples()),
        }
    }

    /// Transfers the VIP to a host, without extra load. Returns the client's outage.
    #[track_caller]
    pub fn handover(&mut self, to: &str) -> Duration {
        let (holder, from_us) = (self.cluster.holder(), now_us());
        self.cluster.khactl(to, &["vip", "transfer", to]).ok();
        self.await_holder(Fault::Transferred, &holder, from_us);
        self.await_served(now_us());
        let outage = self.seen(from_us, now_us()).outage;
        self.settled();
        outage
    }

    /// The oracle's observations so far. Panics if the oracle or the client has failed.
    #[track_caller]
    pub fn answers(&mut self) -> Answers {
        if let Err(error) = self.probe.check() {
            panic!("{error:#}");
        }
        match self.oracle.answers() {
            Ok(answers) => answers,
            Err(error) => panic!("{error}"),
        }
    }

    /// Describes the overlaps of holders in this interval.
    #[track_caller]
    pub fn overlaps(&mut self, from_us: u64, to_us: u64) -> Vec<String> {
        let answers = self.answers();
        let (from, to) = (time(from_us), time(to_us));
        // The absence of overlaps proves nothing unless the oracle sees the holder.
        let (arp, ndp, ip) = answers
            .between(from, to)
            .fold((0, 0, 0), |(arp, ndp, ip), span| {
                (arp + span.arp, ndp + span.ndp, ip + span.ip)
            });
        let sees_both = if self.cluster.lab().is_routed() {
            // A routed VIP is not resolved on any link.
            [false, true].into_iter().all(|six| {
                let mut spans = answers.between(from, to);
                spans.any(|span| span.vip.is_ipv6() == six && span.ip > 0)
            })
        } else {
            arp > 0 && ndp > 0 && ip > 0
        };
        assert!(sees_both, "the oracle saw {arp} ARP, {ndp} NDP and {ip} IP");
        answers
            .overlaps(from, to)
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// Negative control: pauses the holder's khad and khavip, removes its kernel gate, and waits until two hosts answer for the VIP.
    /// Then resumes them.
    #[track_caller]
    pub fn stopped_without_gate(&mut self) -> Vec<String> {
        let holder = self.settled();
        self.cluster
            .step(&format!("both stopped, without the gate: {holder}"));
        let injected = self.cluster.inject(Fault::BothStopped, &holder);
        let injected_us = injected.at_us();
        // Remove both kinds of gate. The command for the absent kind may fail.
        for removal in [
            ["tc", "qdisc", "del", "dev", "eth0", "clsact"].as_slice(),
            ["nft", "flush", "ruleset"].as_slice(),
        ] {
            drop(self.cluster.run(&holder, removal[0], &removal[1..]));
        }
        until("two hosts answer for the VIP at once", SOON, || {
            let seen = self.answers();
            let both = seen.two_holders(time(injected_us), time(now_us()));
            (both >= CLEAR_OVERLAP).then_some(())
        });
        self.cluster.undo(injected);
        // The next khavip installs the gate again.
        self.cluster.host(&holder).signal("khavip", Signal::TERM);
        self.settled();
        self.overlaps(injected_us, now_us())
    }

    /// Waits until exactly one host has answered since the fault. If the VIP must move, that must be another host.
    #[track_caller]
    fn await_holder(&mut self, fault: Fault, before: &str, injected_us: u64) {
        until("a host answers for the VIP", SOON, || {
            let now = time(now_us());
            let from = now.saturating_sub(SILENT_AFTER).max(time(injected_us));
            let answers = self.answers();
            let fresh: Vec<_> = answers
                .between(from, now)
                .map(|span| span.mac.to_string())
                .collect();
            let mut answering = self
                .cluster
                .lab()
                .hosts()
                .iter()
                .filter(|host| fresh.contains(&host.layout().mac))
                .map(LabHost::name);
            let one = answering.next()?;
            let alone = answering.next().is_none();
            let wanted = fault.expected_placement() != Placement::Moves || one != before;
            (alone && wanted).then_some(())
        });
    }

    /// The hosts that answered for the IPv4 VIP in this interval, ordered by their first answer.
    #[track_caller]
    fn turns(&mut self, from_us: u64, to_us: u64) -> Vec<Turn> {
        let answers = self.answers();
        let hosts = self.cluster.lab().hosts();
        let named = |mac: &str| {
            let host = hosts.iter().find(|host| host.layout().mac == mac);
            host.map_or(mac, LabHost::name).to_owned()
        };
        let mut turns: Vec<_> = answers
            .between(time(from_us), time(to_us))
            .filter(|span| span.vip == VIP)
            .map(|span| Turn {
                host: named(&span.mac.to_string()),
                from: span.from,
                to: span.to,
            })
            .collect();
        turns.sort_by_key(|turn| turn.from);
        turns
    }

    /// Waits until the client is served without a failure, by connections that it began from this moment on.
    #[track_caller]
    fn await_served(&mut self, from_us: u64) {
        until("the client is served", SOON, || {
            (self.probe.successes_in_a_row(from_us) >= SERVED).then_some(())
        });
    }

    #[track_caller]
    fn seen(&mut self, from_us: u64, to_us: u64) -> Seen {
        let counted = tally(&self.probe.samples(), SampleKind::Connect, from_us, to_us);
        Seen {
            outage: Duration::from_micros(counted.gap_us),
            lost: counted.failed,
            two_holders: self.answers().two_holders(time(from_us), time(to_us)),
        }
    }
}

fn time(us: u64) -> Duration {
    Duration::from_micros(us)
}

fn us(time: Duration) -> u64 {
    khactl_lab::measure::micros(time)
}
