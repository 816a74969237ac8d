//! Measures the time without a leader after a leading controller manager or scheduler is killed or its host loses power. The baseline
//! is the same binaries, started manually with upstream's election timing.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use khactl_bench::figure::{Figure, Target, Unit};
use khactl_lab::Signal;
use khactl_lab::measure::{micros, now_us};
use khactl_tests::{Cluster, Random, SOON, until};

use crate::by_hand::ByHand;
use crate::forming::Values;
use crate::holders::Holders;
use crate::milestone::seconds_between;
use crate::recipe::Recipe;

const HOSTS: usize = 3;
const LEADERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];
/// The longest renewal period, over which the time of the fault is randomized.
const PERIOD: Duration = Duration::from_secs(2);
/// After leading for this long, a component's fence is known to the other hosts.
const KNOWN: Duration = Duration::from_secs(7);

/// How a leader fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// SIGKILL.
    Killed,
    /// Its host loses power.
    HostLost,
}

impl Fault {
    const ALL: [Self; 2] = [Self::Killed, Self::HostLost];

    fn name(self) -> &'static str {
        match self {
            Self::Killed => "another leads: process killed",
            Self::HostLost => "another leads: host lost",
        }
    }

    fn seconds_max(self) -> f64 {
        match self {
            Self::Killed => 1.5,
            Self::HostLost => 2.5,
        }
    }
}

/// Takeover times by component and fault.
type Seconds = BTreeMap<(&'static str, Fault), Vec<f64>>;

/// The results so far.
#[derive(Debug, Default)]
pub(crate) struct Takeovers {
    khactl: Seconds,
    by_hand: Seconds,
}

impl Takeovers {
    /// Measures each fault of each component `rounds` times, with khactl and without.
    pub(crate) fn measure(&mut self, rounds: usize) -> anyhow::Result<()> {
        let mut random = Random::seeded();
        let mut recipes = Vec::new();
        let cluster = Cluster::up("bench", HOSTS);
        for name in cluster.names() {
            recipes.push(Recipe::of(&cluster, &name)?.with_upstream_election());
        }
        for (round, component, fault) in every(rounds) {
            eprintln!("takeovers, round {round} of {rounds}: {component}, khactl");
            let (host, seconds) = kill_leader(&cluster, component, fault, &mut random)?;
            self.khactl
                .entry((component, fault))
                .or_default()
                .push(seconds);
            if fault == Fault::HostLost {
                // Otherwise its last report would show it as ready while it boots.
                cluster.await_silent(&host);
                cluster.host(&host).start()?;
            }
            cluster.await_ready(HOSTS);
        }
        drop(cluster);

        let mut hosts = ByHand::boot(&recipes)?;
        hosts.init(&mut Values::default())?;
        for index in 1..HOSTS {
            hosts.join(index, &mut Values::default())?;
        }
        for (round, component, fault) in every(rounds) {
            eprintln!("takeovers, round {round} of {rounds}: {component}, by hand");
            let (host, seconds) = kill_leader(hosts.cluster(), component, fault, &mut random)?;
            self.by_hand
                .entry((component, fault))
                .or_default()
                .push(seconds);
            match fault {
                Fault::Killed => hosts.start_on(&host, component)?,
                Fault::HostLost => hosts.revive(&host)?,
            }
        }
        Ok(())
    }

    pub(crate) fn figures(mut self) -> Vec<Figure> {
        let mut figures = Vec::new();
        for component in LEADERS {
            for fault in Fault::ALL {
                let take =
                    |seconds: &mut Seconds| seconds.remove(&(component, fault)).unwrap_or_default();
                let name = format!(
                    "{}: {}",
                    component.trim_start_matches("kube-"),
                    fault.name()
                );
                let figure = Figure::new(&name, Unit::Seconds, take(&mut self.khactl))
                    .beside(take(&mut self.by_hand))
                    .target(Target::ValueMax(fault.seconds_max()));
                figures.push(figure);
            }
        }
        figures
    }
}

fn every(rounds: usize) -> impl Iterator<Item = (usize, &'static str, Fault)> {
    let kinds = || {
        LEADERS
            .into_iter()
            .flat_map(|component| Fault::ALL.map(|fault| (component, fault)))
    };
    (1..=rounds).flat_map(move |round| kinds().map(move |(name, fault)| (round, name, fault)))
}

/// Kills the leader. Returns its host, and the seconds until another one leads.
fn kill_leader(
    cluster: &Cluster,
    component: &str,
    fault: Fault,
    random: &mut Random,
) -> anyhow::Result<(String, f64)> {
    let names = cluster.names();
    let first = Holders::watch(cluster.host(&names[0]), component)?.holder();
    // Watch the Lease from a host that survives.
    let survivor = names
        .iter()
        .find(|name| **name != host_of(&first))
        .context("there is one host alone")?;
    let holders = Holders::watch(cluster.host(survivor), component)?;
    let mut leads = (first, now_us());
    until("somebody has led for a while", SOON, || {
        let holder = holders.holder();
        if holder != leads.0 {
            leads = (holder, now_us());
        }
        (now_us().saturating_sub(leads.1) >= micros(KNOWN)).then_some(())
    });
    thread::sleep(random.below(PERIOD));
    let before = holders.holder();
    anyhow::ensure!(
        host_of(&before) != survivor,
        "{before} leads since a moment"
    );
    let host = host_of(&before).to_owned();
    let began_us = now_us();
    match fault {
        Fault::Killed => {
            let killed = cluster.host(&host).signal(component, Signal::KILL);
            anyhow::ensure!(killed == 1, "{host} runs {killed} of {component}");
        }
        Fault::HostLost => cluster.host(&host).kill()?,
    }
    Ok((
        host,
        seconds_between(began_us, holders.another_at_us(&before)),
    ))
}

/// The host in a Lease's holder identity.
fn host_of(identity: &str) -> &str {
    identity.split('_').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_round_ends_every_leader_in_every_way() {
        assert_eq!(every(2).count(), 8);
        assert_eq!(every(1).next(), Some((1, LEADERS[0], Fault::Killed)));
    }

    #[test]
    fn figures_are_given_for_every_leader_and_end_also_without_values() {
        let mut takeovers = Takeovers::default();
        let key = (LEADERS[0], Fault::Killed);
        takeovers.khactl.insert(key, vec![1.0]);
        takeovers.by_hand.insert(key, vec![16.0]);
        let figures = takeovers.figures();
        assert_eq!(figures.len(), 4);
        assert_eq!(
            figures[0].name,
            "controller-manager: another leads: process killed"
        );
        assert_eq!(figures[0].met, Some(true));
        assert_eq!(figures[1].met, None);
    }

    #[test]
    fn a_host_is_known_by_its_leaders_identity() {
        assert_eq!(host_of("cp2_3c0e-11"), "cp2");
    }
}
