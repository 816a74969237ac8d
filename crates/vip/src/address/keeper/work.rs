//! The keeper's loop.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use khactl_sys::clock::{boottime, monotonic};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::watch;

use super::Inbox;
use crate::address::conflict::Conflicts;
use crate::address::detector::Verdict;
use crate::address::hold::Hold;
use crate::address::netlink::{Address, Event, Link, Netlink, Request, VALID_S};
use crate::address::observed::Observed;
use crate::address::order::precedes_own_address;
use crate::address::peers::{PeerConfig, Peers};
use crate::address::target::Target;
use crate::lease::Announcer;
use khactl_netlink::frames::Mac;

/// Between two renewals of the lifetime.
const RENEWAL: Duration = Duration::from_millis(500);

/// Delays the first probe until the peers' MAC addresses are known, because one of them may legitimately hold the VIP.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(200);

/// Delays acting on an unknown machine's claim, so that a peer's new MAC address can be learned first.
const CLAIM_GRACE: Duration = Duration::from_millis(150);

/// The limit on pending claims. A flood of them is still only one conflict.
const SUSPECTS_MAX: usize = 8;

/// A holder announces at least every ten seconds. After a longer gap, its MAC address may have changed.
const CLAIM_TTL: Duration = Duration::from_secs(12);

/// The minimum interval between defensive announcements, so that a flood cannot keep waking the lease thread.
const DEFEND_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Work {
    targets: Vec<Target>,
    hold: Arc<Hold>,
    announcer: Announcer,
    inbox: Arc<Inbox>,
    requests: Netlink,
    events: Netlink,
    observed: watch::Sender<Observed>,
    conflicts: Conflicts,
    /// VIPs that a foreign machine claimed while a cluster host held them. Cleared when the conflict is resolved.
    contested: BTreeSet<IpAddr>,
    /// Conflict detection runs only on members: a non-member receives no lease datagrams, so it cannot recognize the holder.
    is_member: bool,
    peers: Option<Peers>,
    /// This host's own hardware addresses: another of its interfaces may answer too.
    own: BTreeSet<Mac>,
    /// Per holder and VIP, the MAC address that claimed it and when. Needed if the lease uses a different network than the VIP.
    learned: BTreeMap<(u64, IpAddr), (Mac, Duration)>,
    /// Claims from unknown machines, and when to evaluate them.
    suspects: Vec<(IpAddr, Mac, Duration)>,
    /// VIPs that this thread removed in order to add them again, until the kernel has reported the removal.
    moved: BTreeSet<IpAddr>,
    next_defense: Duration,
    next_renewal: Duration,
}

impl Work {
    pub(super) fn prepare(
        targets: Vec<Target>,
        hold: Arc<Hold>,
        announcer: Announcer,
        inbox: Arc<Inbox>,
        observed: watch::Sender<Observed>,
    ) -> io::Result<Self> {
        let now = monotonic();
        let mut work = Self {
            conflicts: Conflicts::open(&targets, now)?,
            contested: BTreeSet::new(),
            is_member: false,
            targets,
            hold,
            announcer,
            inbox,
            // Subscribe before the first listing, so that no change is missed.
            events: Netlink::subscribe()?,
            requests: Netlink::open()?,
            observed,
            peers: None,
            own: BTreeSet::new(),
            learned: BTreeMap::new(),
            suspects: Vec::new(),
            moved: BTreeSet::new(),
            next_defense: now,
            next_renewal: now,
        };
        work.refresh()?;
        work.publish();
        Ok(work)
    }

    pub(super) fn run(&mut self) {
        while !self.inbox.is_stopped() {
            let now = monotonic();
            let wanted = self.hold.is_wanted();
            // Report holding until the address is gone. A client reset earlier could reconnect, and would hang after the removal.
            let removing = self.observed.borrow().holding && !self.hold.is_settled();
            if let Some(peer_config) = self.inbox.take_peer_config() {
                self.set_peers(peer_config, now);
            }
            if let Some(peers) = self.peers.as_mut().filter(|peers| now >= peers.next()) {
                peers.refresh(now, &mut self.requests);
            }
            self.evaluate_suspects(now);
            if self.is_member {
                let (targets, hold) = (&self.targets, &self.hold);
                self.conflicts.send_probes(now, |target| {
                    let key = targets.iter().position(|other| other == target);
                    key.map_or(target.mac, |key| hold.mac(key))
                });
            }
            if wanted && now >= self.next_renewal {
                self.renew();
                self.next_renewal = now + RENEWAL;
            }
            self.observe(|observed| observed.holding = wanted || removing);
            self.publish();
            let renewal = wanted.then_some(self.next_renewal);
            let refresh = self.peers.as_ref().map(Peers::next);
            let suspect = self.suspects.iter().map(|(_, _, due)| *due).min();
            let probe = self.conflicts.next().filter(|_| self.is_member);
            let next = [renewal, refresh, suspect, probe];
            let next = next.into_iter().flatten();
            let wait = next.min().map(|next| next.saturating_sub(now));
            match self.sleep(wait) {
                Ok((events, claims)) => {
                    if events {
                        self.read_events();
                    }
                    if claims {
                        self.read_claims();
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "the address thread cannot poll for events");
                    break;
                }
            }
        }
        if let Some(peers) = self.peers.take() {
            peers.remove_entries(&mut self.requests);
        }
    }

    /// Waits for a wakeup, a netlink event, a claim or the timeout. Returns whether (events, claims) are readable.
    fn sleep(&self, wait: Option<Duration>) -> io::Result<(bool, bool)> {
        let timeout = wait.and_then(|wait| Timespec::try_from(wait).ok());
        let mut waited = vec![
            PollFd::from_borrowed_fd(self.hold.keeper_wakeup(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.events.as_fd(), PollFlags::IN),
        ];
        let claims = self.conflicts.descriptors();
        waited.extend(claims.map(|claim| PollFd::from_borrowed_fd(claim, PollFlags::IN)));
        match poll(&mut waited, timeout.as_ref()) {
            Ok(_) => {}
            Err(rustix::io::Errno::INTR) => return Ok((false, false)),
            Err(error) => return Err(error.into()),
        }
        let ready = |fd: &PollFd<'_>| !fd.revents().is_empty();
        if ready(&waited[0]) {
            self.hold.clear_keeper_wakeup();
        }
        Ok((ready(&waited[1]), waited[2..].iter().any(ready)))
    }

    /// Renews the address's lifetime or re-adds it, unless the lease deadline has passed. The lease may be lost during the request, so
    /// it is checked again afterwards.
    fn renew(&mut self) {
        if u128::from(self.hold.until()) <= boottime().as_nanos() {
            return;
        }
        let mut result = Ok(());
        for (key, target) in self.targets.iter().enumerate() {
            let add = Request::add(target.index, target.address, VALID_S);
            let renewed = self.requests.apply(&add);
            if !self.hold.is_wanted() {
                for target in &self.targets {
                    let remove = Request::remove(target.index, target.address);
                    let _absent = self.requests.apply(&remove);
                }
                return;
            }
            if let Err(error) = renewed {
                tracing::warn!(vip = %target.address, interface = target.interface, %error,
                    "cannot renew the lifetime of the VIP address");
                result = Err((key, error));
            }
        }
        self.hold.set_add_result(&result);
    }

    /// Re-adds and announces the address after it or its link changed.
    fn repair(&mut self) {
        if self.hold.is_wanted() {
            self.renew();
            self.announcer.announce();
        }
    }

    /// Adds the VIP again if it precedes the host's own address. Connections to it survive that.
    fn move_behind_own_address(&mut self) {
        if !self.hold.is_wanted() {
            return;
        }
        let addresses = match self.requests.addresses() {
            Ok(addresses) => addresses,
            Err(error) => return tracing::warn!(%error, "cannot list addresses"),
        };
        let is_first = |at: &&Target| precedes_own_address(at.index, at.address, &addresses);
        let Some(target) = self.targets.iter().find(is_first) else {
            return;
        };
        let remove = Request::remove(target.index, target.address);
        if self.requests.apply(&remove).is_ok() {
            tracing::info!(vip = %target.address, "re-adding the VIP so that the host's address is primary");
            self.moved.insert(target.address);
            self.repair();
        }
    }

    /// Whether the interface that lost `gone` has no address of its family left.
    fn is_flushed(&mut self, gone: &Address) -> bool {
        let is_sibling = |found: &Address| {
            found.index == gone.index && found.address.is_ipv4() == gone.address.is_ipv4()
        };
        let addresses = self.requests.addresses();
        addresses.is_ok_and(|addresses| !addresses.iter().any(is_sibling))
    }

    fn set_peers(&mut self, peer_config: PeerConfig, now: Duration) {
        if self.is_member != peer_config.is_member {
            self.is_member = peer_config.is_member;
            self.conflicts.begin(now + FIRST_PROBE_DELAY);
        }
        let own = self.requests.addresses();
        let opened = own.and_then(|own| Peers::open(peer_config, &own, now));
        match opened {
            Ok(mut peers) => {
                match (&mut peers, self.peers.take()) {
                    (Some(peers), Some(before)) => peers.inherit(&before, &mut self.requests),
                    (None, Some(before)) => before.remove_entries(&mut self.requests),
                    _ => {}
                }
                self.peers = peers;
            }
            Err(error) => tracing::warn!(%error, "cannot listen for the lease peers' packets"),
        }
    }

    /// Queues claims from unknown machines, and defends the VIP with an announcement if this host holds it.
    fn read_claims(&mut self) {
        let now = monotonic();
        let mut unknown_claimant = false;
        for (address, by) in self.conflicts.read() {
            for (known, at) in self.learned.values_mut() {
                if *known == by {
                    *at = now;
                }
            }
            if !self.is_member || self.is_known(by) {
                continue;
            }
            unknown_claimant = true;
            let noted = |(known, mac, _): &(IpAddr, Mac, Duration)| (*known, *mac) == (address, by);
            if self.suspects.len() < SUSPECTS_MAX && !self.suspects.iter().any(noted) {
                self.suspects.push((address, by, now + CLAIM_GRACE));
            }
        }
        if unknown_claimant && now >= self.next_defense {
            self.next_defense = now + DEFEND_INTERVAL;
            self.announcer.announce();
        }
    }

    /// Reports a conflict for each claimant that is still unknown after `CLAIM_GRACE`.
    fn evaluate_suspects(&mut self, now: Duration) {
        let (due, waiting): (Vec<_>, Vec<_>) =
            self.suspects.drain(..).partition(|(_, _, at)| now >= *at);
        self.suspects = waiting;
        if due.is_empty() {
            return;
        }
        if let Some(peers) = &mut self.peers {
            peers.refresh(now, &mut self.requests);
        }
        // The holder's legitimate claim may come from a different interface or network than its lease datagrams.
        let other = self.announcer.other_holder();
        let proved = |member, address| {
            let mut targets = self.targets.iter();
            let target = targets.find(|target| target.address == address);
            let peers = self.peers.as_ref();
            peers.is_some_and(|peers| target.is_some_and(|at| peers.knows(member, at.index)))
        };
        for (address, by, _) in due {
            if self.is_known(by) {
                continue;
            }
            let unverified_holder = other.filter(|member| !proved(*member, address));
            let key = unverified_holder.map(|member| (member, address));
            // Attribute the first MAC address to the holder. A second one is a conflict while the first is still announcing.
            let trusted = key.filter(|key| {
                let before = self.learned.get(key);
                before.is_none_or(|(_, at)| now.saturating_sub(*at) >= CLAIM_TTL)
            });
            if let Some(key) = trusted {
                self.learned.insert(key, (by, now));
            } else {
                let taken = matches!(
                    self.conflicts.verdicts().get(&address),
                    Some(Verdict::InUse(_))
                );
                if !taken && (other.is_some() || self.hold.is_wanted()) {
                    self.contested.insert(address);
                }
                self.conflicts.claimed(address, by, now);
            }
        }
    }

    fn is_known(&self, mac: Mac) -> bool {
        let mut peers = self.peers.iter().flat_map(Peers::macs);
        self.own.contains(&mac)
            || self.learned.values().any(|(known, _)| *known == mac)
            || peers.any(|peer| peer == mac)
    }

    fn read_events(&mut self) {
        let events = match self.events.events() {
            Ok(Some(events)) => events,
            Ok(None) => {
                if let Err(error) = self.refresh() {
                    tracing::warn!(%error, "cannot list interfaces");
                }
                self.moved.clear();
                self.repair();
                self.move_behind_own_address();
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read address notifications");
                return;
            }
        };
        let is_about_vip = |event: &Event| match event {
            Event::Added(found) | Event::Removed(found) => {
                self.targets.iter().any(|at| at.address == found.address)
            }
            Event::Link(_) | Event::LinkGone(_) => false,
        };
        if !events.iter().all(is_about_vip) {
            self.note_link_change();
        }
        for events in events {
            match events {
                Event::Added(new) => {
                    let beside = |at: &Target| at.index == new.index && at.address != new.address;
                    if new.address.is_ipv4() && self.targets.iter().any(beside) {
                        self.move_behind_own_address();
                    }
                }
                Event::Removed(gone) => {
                    let mut targets = self.targets.iter();
                    let ours = targets.any(|t| (t.index, t.address) == (gone.index, gone.address));
                    if ours && !self.moved.remove(&gone.address) && self.hold.is_wanted() {
                        tracing::warn!(vip = %gone.address, "the VIP was removed externally; adding it again");
                        // `ip address flush` fails if the VIP is back at once. The next renewal adds it.
                        if !self.is_flushed(&gone) {
                            self.repair();
                        }
                    }
                }
                Event::Link(link) => self.note_link(&link),
                Event::LinkGone(index) => self.note_gone(index),
            }
        }
    }

    /// Wakes the control loop, which gates new uplinks.
    fn note_link_change(&self) {
        if self.targets.iter().any(|target| target.routed) {
            self.observe(|observed| observed.link_changes += 1);
        }
    }

    fn refresh(&mut self) -> io::Result<()> {
        self.note_link_change();
        let links = self.requests.links()?;
        let gone: Vec<u32> = self
            .targets
            .iter()
            .map(|target| target.index)
            .filter(|index| links.iter().all(|link| link.index != *index))
            .collect();
        for index in gone {
            self.note_gone(index);
        }
        for link in &links {
            self.note_link(link);
        }
        Ok(())
    }

    fn note_gone(&mut self, index: u32) {
        if self.targets.iter().any(|target| target.index == index) {
            self.observe(|observed| {
                observed.without_carrier.insert(index);
                observed.gone.insert(index);
            });
        }
    }

    fn note_link(&mut self, link: &Link) {
        let (index, running) = (link.index, link.running);
        if let Some(mac) = link.mac {
            self.own.insert(mac);
            for (key, target) in self.targets.iter().enumerate() {
                if target.index == index && self.hold.mac(key) != mac {
                    self.hold.set_mac(key, mac);
                    self.announcer.announce();
                }
            }
        }
        if running && let Some(peers) = &mut self.peers {
            peers.link_up(index, monotonic());
        }
        if self.targets.iter().all(|target| target.index != index) {
            return;
        }
        let came_back = running && self.observed.borrow().without_carrier.contains(&index);
        self.observe(|observed| {
            observed.gone.remove(&index);
            if running {
                observed.without_carrier.remove(&index);
            } else {
                observed.without_carrier.insert(index);
            }
            if !link.name.is_empty() {
                observed.names.insert(index, link.name.clone());
            }
        });
        if came_back {
            // Neighbours may have aged us out, and IPv6 addresses do not survive a link that goes down.
            self.repair();
            if !self.hold.is_wanted() {
                self.conflicts.restart_probing(index, monotonic());
            }
        }
    }

    /// Publishes the results of conflict detection.
    fn publish(&mut self) {
        let verdicts = self.conflicts.verdicts();
        self.contested
            .retain(|address| verdicts.get(address) != Some(&Verdict::Free));
        let contested = self.contested.clone();
        self.observe(|observed| {
            observed.verdicts = verdicts;
            observed.contested = contested;
        });
    }

    fn observe(&self, change: impl FnOnce(&mut Observed)) {
        self.observed.send_if_modified(|observed| {
            let before = observed.clone();
            change(observed);
            *observed != before
        });
    }
}
