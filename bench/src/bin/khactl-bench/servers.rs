//! API server failures: the downtime of a killed one, compared with a manual start on the same host, and how soon a hung one is removed
//! from the balancers and restarted.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use khactl_bench::figure::{Figure, Target, Unit};
use khactl_lab::measure::now_us;
use khactl_lab::{LabHost, Process, Signal};
use khactl_model::facts::STABLE_MS;
use khactl_tests::process::age;
use khactl_tests::{Cluster, LONG, Random, SOON, until};

use crate::milestone::{Milestone, ca_file_of, seconds_between};
use crate::recipe::Recipe;

const HOSTS: usize = 3;
const SERVER: &str = "kube-apiserver";

/// Twice the period of the balancers' checks. The time of a fault is randomized over it.
const PERIOD: Duration = Duration::from_secs(1);

const STABLE: Duration = Duration::from_millis(STABLE_MS);

const BACK_RATIO_MAX: f64 = 1.2;
const LEFT_SECONDS_MAX: f64 = 1.5;
const RESTARTED_SECONDS_MAX: f64 = 15.0;

/// Seconds, over all rounds.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    /// From the SIGKILL until it is ready.
    killed: Vec<f64>,
    /// From the start by hand until it is ready.
    bare: Vec<f64>,
    /// From the SIGSTOP until no balancer calls it healthy.
    left: Vec<f64>,
    /// … until another process runs.
    restarted: Vec<f64>,
    /// … until that one is ready.
    back: Vec<f64>,
}

impl Servers {
    /// Measures each fault `rounds` times.
    pub(crate) fn measure(&mut self, rounds: usize) -> anyhow::Result<()> {
        let mut random = Random::seeded();
        let cluster = Cluster::up("bench", HOSTS);
        let names = cluster.names();
        let recipes: Vec<_> = names
            .iter()
            .map(|host| Recipe::of(&cluster, host))
            .collect::<Result<_, _>>()?;
        for round in 1..=rounds {
            eprintln!("API servers, round {round} of {rounds}");
            self.round(&cluster, &recipes, round, &mut random)?;
        }
        Ok(())
    }

    /// Measures a restart by khad and a manual start on one host, and a hang on another. Returns when the cluster is healthy again.
    fn round(
        &mut self,
        cluster: &Cluster,
        recipes: &[Recipe],
        round: usize,
        random: &mut Random,
    ) -> anyhow::Result<()> {
        let host = in_turn(cluster.lab().hosts(), round)?;
        await_whole(cluster);
        await_stable(&only_server(host)?);
        thread::sleep(random.below(PERIOD));
        let killed_us = kill(host)?;
        let ready_us = ready(cluster, host)?;
        self.killed.push(seconds_between(killed_us, ready_us));

        await_whole(cluster);
        self.bare
            .push(by_hand(cluster, host, in_turn(recipes, round)?)?);

        // Use the host whose API server will not be killed for the longest time.
        let host = in_turn(cluster.lab().hosts(), round + 2)?;
        await_whole(cluster);
        let before = only_server(host)?;
        thread::sleep(random.below(PERIOD));
        let hung_us = now_us();
        before.signal(Signal::STOP);
        let since = |us| seconds_between(hung_us, us);
        let doing = format!("no balancer uses the API server of {}", host.name());
        let left_us = until(&doing, SOON, || {
            is_marked_unhealthy(cluster, host).then(now_us)
        });
        self.left.push(since(left_us));
        let doing = format!("{} has another API server", host.name());
        let restarted_us = until(&doing, SOON, || {
            let now = only_server(host).ok()?;
            (now.pid != before.pid).then(now_us)
        });
        self.restarted.push(since(restarted_us));
        self.back.push(since(ready(cluster, host)?));
        await_whole(cluster);
        Ok(())
    }

    pub(crate) fn figures(self) -> Vec<Figure> {
        let seconds = |name, values| Figure::new(name, Unit::Seconds, values);
        vec![
            seconds("API server killed: in service again", self.killed)
                .beside(self.bare)
                .target(Target::RatioMax(BACK_RATIO_MAX)),
            seconds("API server hung: out of all balancers", self.left)
                .target(Target::ValueMax(LEFT_SECONDS_MAX)),
            seconds("API server hung: restarted", self.restarted)
                .target(Target::ValueMax(RESTARTED_SECONDS_MAX)),
            seconds("  in service again", self.back),
        ]
    }
}

/// Selects an element round-robin.
fn in_turn<T>(all: &[T], round: usize) -> anyhow::Result<&T> {
    all.get(round % all.len().max(1))
        .context("there are no hosts")
}

/// Kills a host's khad and API server, and starts the same command line under otherwise equal conditions. Returns the seconds until it
/// is ready.
fn by_hand(cluster: &Cluster, host: &LabHost, recipe: &Recipe) -> anyhow::Result<f64> {
    let command = recipe.command(SERVER, &[])?;
    let (binary, arguments) = command.split_first().context("a program has no name")?;
    cluster.kill_agent(host.name());
    kill(host)?;
    // A process counts as ended before its last thread has closed its sockets.
    let address = SocketAddr::from((host.address(), 6443));
    cluster.inside("client", || {
        until("the API server's port is free", SOON, || {
            TcpStream::connect(address).is_err().then_some(())
        });
    });
    let began_us = now_us();
    let mut server = cluster.start_logged(host.name(), SERVER, binary, arguments);
    let ready_us = ready(cluster, host).with_context(|| {
        let log =
            fs::read_to_string(host.log_dir().join(format!("{SERVER}.log"))).unwrap_or_default();
        format!(
            "the API server's log ends with: {}",
            log.lines().last().unwrap_or_default()
        )
    });
    let killed = server.kill();
    let ended = server.wait();
    killed.and(ended).context("cannot end the API server")?;
    cluster.start_agent(host.name());
    Ok(seconds_between(began_us, ready_us?))
}

/// The only API server of a host.
fn only_server(host: &LabHost) -> anyhow::Result<Process> {
    let mut found = host.processes_named(SERVER);
    ensure!(
        found.len() == 1,
        "{} runs {} API servers",
        host.name(),
        found.len()
    );
    Ok(found.remove(0))
}

/// Waits until the process has run long enough that its exit causes no restart backoff, which would distort the measurement.
fn await_stable(process: &Process) {
    until("the API server has run for a minute", SOON, || {
        (age(process.pid)? >= STABLE).then_some(())
    });
}

/// Kills the API server and waits until it has exited. Returns the time just before the signal.
fn kill(host: &LabHost) -> anyhow::Result<u64> {
    let process = only_server(host)?;
    let at_us = now_us();
    process.signal(Signal::KILL);
    until("the API server is gone", SOON, || {
        (!process.is_running()).then_some(())
    });
    Ok(at_us)
}

/// When a host's own API server is ready; waits for it.
fn ready(cluster: &Cluster, host: &LabHost) -> anyhow::Result<u64> {
    Milestone::api(cluster.lab().client(), host.address(), ca_file_of(host))?.at_us()
}

/// Whether every balancer has marked a host's API server unhealthy.
fn is_marked_unhealthy(cluster: &Cluster, host: &LabHost) -> bool {
    cluster.names().iter().all(|balancer| {
        cluster.vip_status(balancer).is_some_and(|status| {
            let mut backends = status.backends.iter();
            backends.any(|backend| backend.host == host.name() && !backend.healthy)
        })
    })
}

/// Waits until all hosts are ready and every balancer uses every API server.
fn await_whole(cluster: &Cluster) {
    let names = cluster.names();
    cluster.await_ready(names.len());
    until("every balancer uses every API server", LONG, || {
        let uses_all = |host: &String| {
            let status = cluster.vip_status(host)?;
            let healthy = status.backends.iter().filter(|backend| backend.healthy);
            (healthy.count() == names.len()).then_some(())
        };
        names.iter().try_for_each(uses_all)
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_has_a_relative_target_and_a_hang_an_absolute_one() {
        let servers = Servers {
            killed: vec![4.8, 4.9],
            bare: vec![4.1, 4.2],
            left: vec![1.1, 1.6],
            ..Servers::default()
        };
        let met: Vec<_> = servers.figures().iter().map(|figure| figure.met).collect();
        assert_eq!(met, [Some(true), Some(false), None, None]);
    }
}
