//! A host loses its power, and stays off for a minute. In keepalived's rounds, khad and khanode are paused on the other hosts, so that
//! etcd and Kubernetes get no help from them.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use khactl_lab::Signal;
use khactl_lab::measure::{micros, now_us};
use khactl_tests::{Cluster, Extension, LONG, Place, Random, SOON, Series, built_bundle, until};

use super::figures::Figures;
use super::ms_between;
use super::traffic::{Pace, Traffic};
use crate::contender::Contender;
use crate::fault::Fault;
use crate::keepalived::Keepalived;
use crate::khactl::whole;
use crate::side::Side;

const MEMBERS: [&str; 3] = ["cp1", "cp2", "cp3"];
/// It holds both VIPs.
const HOLDER: &str = "cp1";
/// It is never lost.
const SURVIVOR: &str = "cp3";
const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
const OFF: Duration = Duration::from_mins(1);
const WRITERS: usize = 12;

/// The roles of the lost host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Roles {
    /// The VIP, and the leaderships of etcd, the agents and the controller managers.
    All,
    Vip,
    Etcd,
}

/// The clients of one trial. Together they would saturate two cores, and measure the wait for the CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// The waiting writers, and the programs that hold a Lease.
    Writers,
    /// A watch, Services, a webhook and an aggregated API.
    Applications,
}

/// keepalived gets a third of the rounds, because the timeouts that it waits for hardly vary.
pub(super) fn measure(roles: Roles, rounds: usize) -> anyhow::Result<Figures> {
    let (mut figures, mut random) = (Figures::default(), Random::seeded());
    let cluster = Cluster::boot_with_nodes("benchloss", MEMBERS.len(), 0, &built_bundle());
    // The arguments, the security settings and the reservations are those of a new spec.
    cluster.form_from(&format!(
        "{}    apiServer: {{extraSans: [{}], extraArgs: {{goaway-chance: '0.001'}}}}\n    \
         controllerManager: {{extraArgs: {{kube-api-qps: '200', kube-api-burst: '300'}}}}\n{}",
        cluster.spec().yaml(),
        Contender::KeepalivedHaproxy.vip(),
        cluster.node_sections("controlPlane: schedulable, protectHosts: true")
    ));
    cluster.await_nodes(&MEMBERS);
    cluster.deploy_web_on(&MEMBERS);
    let mut keepalived = Keepalived::up(&cluster, &[Contender::KeepalivedHaproxy])?;
    for number in 0..rounds {
        let peer =
            (number % 3 == 0).then_some(("keepalived + haproxy", Contender::KeepalivedHaproxy));
        for side in [("khactl", Contender::KhactlLan)].into_iter().chain(peer) {
            let applications = (roles == Roles::All).then_some(Clients::Applications);
            for clients in [Clients::Writers].into_iter().chain(applications) {
                cluster.step(&format!("{}: round {}, {clients:?}", side.0, number + 1));
                let lost = assign(&cluster, roles, &keepalived);
                let trial = Trial {
                    cluster: &cluster,
                    side,
                    lost,
                    // The loss meets the periodic checks at any phase.
                    delay: random.below(Duration::from_secs(1)) + Duration::from_millis(300),
                };
                match clients {
                    Clients::Writers => trial.writers(&mut figures),
                    Clients::Applications => trial.applications(&mut figures),
                }
                keepalived.undo(Fault::HostLost, lost)?;
            }
        }
    }
    Ok(figures)
}

/// Waits until the `kubernetes` Service lists the host, or does not.
fn await_listed(cluster: &Cluster, host: &str, listed: bool) -> u64 {
    let direct = SocketAddr::from((cluster.host(SURVIVOR).address(), 6443));
    let (mut api, address) = (
        cluster.api().at(direct),
        cluster.host(host).address().to_string(),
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

/// Gives cp1 every address, and etcd's leadership.
pub(super) fn prepare(cluster: &Cluster, keepalived: Option<&Keepalived<'_>>) {
    cluster.await_ready(MEMBERS.len());
    until("cp1 holds every address", LONG, || {
        if whole(cluster)? != HOLDER {
            cluster.khactl(HOLDER, &["vip", "transfer", HOLDER]);
            return None;
        }
        keepalived
            .is_none_or(|side| side.settled().is_some())
            .then_some(())
    });
    transfer(cluster, ["etcd", "move-leader", HOLDER]);
    await_listed(cluster, HOLDER, true);
}

fn transfer(cluster: &Cluster, command: [&str; 3]) {
    until(&format!("{command:?} succeeds"), LONG, || {
        cluster.khactl(HOLDER, &command).is_ok().then_some(())
    });
}

/// Returns the host that now has these roles, and no other.
fn assign(cluster: &Cluster, roles: Roles, keepalived: &Keepalived<'_>) -> &'static str {
    let lost = if roles == Roles::Etcd { "cp2" } else { HOLDER };
    cluster.await_ready(MEMBERS.len());
    cluster.await_nodes(&MEMBERS);
    until(
        "the controller managers have the right leader",
        LONG,
        || {
            let lease =
                cluster.object(&["lease/kube-controller-manager", "--namespace=kube-system"]);
            let (leader, _) = lease["spec"]["holderIdentity"].as_str()?.split_once('_')?;
            let is_right = (leader == lost) == (roles == Roles::All);
            if !is_right {
                cluster.khactl(
                    HOLDER,
                    &["restart", "kube-controller-manager", "--host", leader],
                );
            }
            is_right.then_some(())
        },
    );
    cluster.place_dns_on(lost);
    cluster.await_web(SURVIVOR, lost);
    let benchmark = std::env::current_exe().expect("the benchmark's path");
    cluster.deploy_extension_on(
        &benchmark.with_file_name("khactl-extension"),
        lost,
        SURVIVOR,
    );
    prepare(cluster, Some(keepalived));
    transfer(
        cluster,
        [
            "etcd",
            "move-leader",
            if roles == Roles::Vip { "cp2" } else { lost },
        ],
    );
    transfer(
        cluster,
        [
            "leader",
            "transfer",
            if roles == Roles::All { lost } else { SURVIVOR },
        ],
    );
    await_listed(cluster, lost, true);
    lost
}

/// One loss of a host.
struct Trial<'a> {
    cluster: &'a Cluster,
    side: (&'static str, Contender),
    lost: &'a str,
    delay: Duration,
}

impl Trial<'_> {
    fn writers(&self, figures: &mut Figures) {
        let (cluster, name, server) = (self.cluster, self.side.0, self.side.1.target());
        let places = [
            ("Leases lost outside the cluster", Place::Outside(server)),
            ("Leases lost in a Pod", Place::Pod(SURVIVOR)),
            ("Leases lost in a host's network", Place::Host(SURVIVOR)),
        ]
        .repeat(3);
        let programs = cluster
            .start_lease_holders(&places.iter().map(|(_, place)| *place).collect::<Vec<_>>());
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                thread::sleep(Duration::from_millis(8));
                Traffic::writes(cluster, &format!("waiting-{number}"), server, Pace::WAITING)
            })
            .collect();
        let cut_us = self.lose_host(&writers, || {
            let cut_us = now_us();
            cluster.host(self.lost).kill().expect("a power cut");
            cut_us
        });
        let gaps = writers.iter().map(|it| it.longest_gap_ms(cut_us));
        let gaps = Series::new(gaps.collect()).expect("writers");
        figures.add("The median waiting writer stalls for", name, gaps.median);
        figures.add("The slowest waiting writer stalls for", name, gaps.worst);
        for ((measurement, _), mut program) in places.into_iter().zip(programs) {
            figures.count(measurement, name, program.has_exited());
        }
    }

    fn applications(&self, figures: &mut Figures) {
        let (cluster, name, server) = (self.cluster, self.side.0, self.side.1.target());
        let (measurements, traffic): (Vec<_>, Vec<_>) = [
            (
                "No write is acknowledged for",
                Traffic::writes(cluster, "impatient", server, Pace::INDEPENDENT),
            ),
            (
                "A kubectl watch is silent for",
                Traffic::watch(cluster, server),
            ),
            (
                "A webhook fails for",
                Traffic::calls(cluster, Extension::Webhook, server),
            ),
            (
                "An aggregated API fails for",
                Traffic::calls(cluster, Extension::AggregatedApi, server),
            ),
        ]
        .into_iter()
        .unzip();
        let (mut service, mut withdrawn_us) = (Duration::ZERO, 0);
        let cut_us = self.lose_host(&traffic, || {
            thread::scope(|scope| {
                let withdrawn = scope.spawn(|| await_listed(cluster, self.lost, false));
                let outage = cluster.outage_after_power_loss(SURVIVOR, self.lost);
                (service, withdrawn_us) = (outage.service, withdrawn.join().expect("measured"));
                outage.cut_us
            })
        });
        for (measurement, traffic) in measurements.into_iter().zip(&traffic) {
            figures.add(measurement, name, traffic.longest_gap_ms(cut_us));
        }
        figures.add(
            "A Service fails for a Pod for",
            name,
            service.as_secs_f64() * 1e3,
        );
        figures.add(
            "The kubernetes Service drops the host after",
            name,
            ms_between(cut_us, withdrawn_us),
        );
    }

    /// Waits for the traffic to flow before `cut`, and again a minute after the time that `cut` returns.
    fn lose_host(&self, traffic: &[Traffic], cut: impl FnOnce() -> u64) -> u64 {
        let await_flow = |from_us| {
            until("the traffic flows", SOON, || {
                let flows = traffic.iter().all(|it| it.flows_after(from_us));
                flows.then_some(())
            });
        };
        let signal_agents = |signal| {
            let survivors = MEMBERS.into_iter().filter(|host| *host != self.lost);
            for host in survivors.filter(|_| !self.side.1.is_khactl()) {
                self.cluster
                    .host(host)
                    .signal_each(&["khad", "khanode"], signal);
            }
        };
        await_flow(0);
        signal_agents(Signal::STOP);
        thread::sleep(self.delay);
        let cut_us = cut();
        let end_us = cut_us + micros(OFF);
        thread::sleep(Duration::from_micros(end_us.saturating_sub(now_us())));
        await_flow(end_us);
        signal_agents(Signal::CONT);
        cut_us
    }
}
