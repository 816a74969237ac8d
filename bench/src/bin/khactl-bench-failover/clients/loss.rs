//! cp1 holds the VIP, leads etcd, and loses power. keepalived and haproxy run on the same hosts, and meet the same loss.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use khactl_lab::measure::now_us;
use khactl_tests::{Cluster, LONG, Random, SOON, until};

use super::figures::Figures;
use super::traffic::{Pace, Traffic};
use super::{form, ms_between};
use crate::contender::Contender;
use crate::fault::Fault;
use crate::keepalived::Keepalived;
use crate::khactl::whole;
use crate::side::Side;

const LOST: &str = "cp1";
const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
const PEER: &str = "keepalived + haproxy";
/// Writes count as restored once they flow this long after the loss: longer than a takeover and an election.
const OBSERVED_US: u64 = 5_000_000;

pub(super) fn measure(rounds: usize) -> anyhow::Result<Figures> {
    let (mut figures, mut random) = (Figures::default(), Random::seeded());
    for (profile, name) in [("standard", "khactl"), ("fast", "khactl, fast etcd")] {
        let cluster = form("benchloss", 3, profile);
        let keepalived = (profile == "standard")
            .then(|| Keepalived::up(&cluster, &[Contender::KeepalivedHaproxy]));
        let mut keepalived = keepalived.transpose()?;
        for number in 1..=rounds {
            cluster.step(&format!("{name}: round {number}"));
            prepare(&cluster, keepalived.as_ref());
            round(
                &cluster,
                name,
                keepalived.as_mut(),
                &mut figures,
                &mut random,
            )?;
        }
    }
    Ok(figures)
}

fn direct(cluster: &Cluster) -> SocketAddr {
    (cluster.host("cp2").address(), 6443).into()
}

/// Waits until the `kubernetes` Service lists the host, or does not.
fn await_listed(cluster: &Cluster, listed: bool) -> u64 {
    let (mut api, address) = (
        cluster.api().at(direct(cluster)),
        cluster.host(LOST).address().to_string(),
    );
    cluster.inside("client", || {
        until("the endpoints change", SOON, || {
            thread::sleep(Duration::from_millis(50));
            let answer = api
                .call("GET", SLICE, "", Duration::from_millis(250))
                .ok()
                .filter(|answer| answer.status == 200)?;
            (String::from_utf8_lossy(&answer.body).contains(&address) == listed).then(now_us)
        })
    })
}

pub(super) fn prepare(cluster: &Cluster, keepalived: Option<&Keepalived<'_>>) {
    cluster.await_ready(3);
    until("cp1 holds every address and leads etcd", LONG, || {
        if whole(cluster)? != LOST {
            cluster.khactl(LOST, &["vip", "transfer", LOST]);
            return None;
        }
        let members = cluster.status(LOST)?.etcd;
        let leader = members.iter().find(|member| {
            member
                .health
                .as_ref()
                .is_some_and(|health| health.is_leader)
        })?;
        if leader.host != LOST {
            let id = &members.iter().find(|member| member.host == LOST)?.member_id;
            cluster.sh(&leader.host, &format!("etcdctl move-leader {id} || true"));
            return None;
        }
        keepalived
            .is_none_or(|side| side.settled().is_some())
            .then_some(())
    });
    await_listed(cluster, true);
}

fn round(
    cluster: &Cluster,
    name: &'static str,
    keepalived: Option<&mut Keepalived<'_>>,
    figures: &mut Figures,
    random: &mut Random,
) -> anyhow::Result<()> {
    let mut sides = vec![(name, Contender::KhactlLan)];
    sides.extend(
        keepalived
            .is_some()
            .then_some((PEER, Contender::KeepalivedHaproxy)),
    );
    let start = |(name, contender): &(&'static str, Contender)| {
        (
            *name,
            Traffic::writes(
                cluster,
                contender.word(),
                contender.target(),
                Pace::INDEPENDENT,
            ),
            Traffic::watch(cluster, contender.target()),
        )
    };
    let sides: Vec<_> = sides.iter().map(start).collect();
    let patient = Traffic::writes(cluster, "patient", direct(cluster), Pace::PATIENT);
    let flows = |traffic: &Traffic, from_us| {
        until("the traffic flows", SOON, || {
            traffic.flows_after(from_us).then_some(())
        });
    };
    for (_, writes, watch) in &sides {
        flows(writes, 0);
        flows(watch, 0);
    }
    let idle = cluster.idle_clients(&[Contender::KhactlLan.target()], 20);
    // The loss meets the periodic checks at any phase.
    thread::sleep(random.below(Duration::from_secs(1)) + Duration::from_millis(300));

    let lost_us = now_us();
    let (reset_us, withdrawn_us) = thread::scope(|scope| {
        let waits = [
            scope.spawn(|| idle.await_reset()),
            scope.spawn(|| await_listed(cluster, false)),
        ];
        cluster
            .lab()
            .kill(LOST)
            .map(|()| waits.map(|wait| wait.join().expect("measured")).into())
    })?;
    figures.add(
        "Open connections are reset after",
        name,
        ms_between(lost_us, reset_us),
    );
    figures.add(
        "The kubernetes Service drops the host after",
        name,
        ms_between(lost_us, withdrawn_us),
    );
    flows(&patient, lost_us + OBSERVED_US);
    figures.add(
        "A write in flight waits",
        name,
        patient.longest_gap_ms(lost_us),
    );
    let mut watches = Vec::new();
    for (name, writes, watch) in sides {
        flows(&writes, lost_us + OBSERVED_US);
        figures.add(
            "No write is acknowledged for",
            name,
            writes.longest_gap_ms(lost_us),
        );
        if watch.flows_after(lost_us + OBSERVED_US) {
            figures.add(
                "A kubectl watch is silent for",
                name,
                watch.longest_gap_ms(lost_us),
            );
        } else {
            watches.push((name, watch));
        }
    }
    // A watch that is still silent waits for its own ping, so the host can boot meanwhile.
    match keepalived {
        Some(side) => side.undo(Fault::HostLost, LOST)?,
        None => cluster.lab().start(LOST)?,
    }
    for (name, watch) in watches {
        flows(&watch, lost_us + OBSERVED_US);
        figures.add(
            "A kubectl watch is silent for",
            name,
            watch.longest_gap_ms(lost_us),
        );
    }
    Ok(())
}
