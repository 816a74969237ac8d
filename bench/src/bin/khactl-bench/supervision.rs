//! The cost of supervision to the components: their CPU time with khad running, compared with khad paused on every host. The two
//! alternate, so that background load affects both.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use khactl_bench::figure::{Figure, Target, Unit};
use khactl_lab::Signal;
use khactl_lab::measure::now_us;
use khactl_tests::Cluster;
use khactl_tests::process::spent;

use crate::milestone::seconds_between;

/// The length of a sample. CPU time has a resolution of 10 ms, which is 0.07 % of a core over it.
const WINDOW: Duration = Duration::from_secs(15);

/// Lets requests in flight finish before each sample.
const PAUSE: Duration = Duration::from_secs(1);

/// Lets the resumed agents elect a leader and catch up. Not measured.
const SETTLE: Duration = Duration::from_secs(5);

/// The total CPU use of all components per sample, in percent of a core.
#[derive(Debug, Default)]
pub(crate) struct Supervision {
    supervised: Vec<f64>,
    alone: Vec<f64>,
}

impl Supervision {
    /// Takes `rounds` samples per side on an idle cluster.
    pub(crate) fn measure(&mut self, cluster: &Cluster, rounds: usize) -> anyhow::Result<()> {
        for round in 1..=rounds {
            eprintln!("supervision, round {round} of {rounds}");
            let first = round % 2 == 1;
            for supervised in [first, !first] {
                if supervised {
                    self.supervised.push(sample(cluster)?);
                    continue;
                }
                let halted = Halted::all(cluster)?;
                self.alone.push(sample(cluster)?);
                drop(halted);
                cluster.await_ready(cluster.names().len());
                thread::sleep(SETTLE);
            }
        }
        Ok(())
    }

    pub(crate) fn figures(self) -> Vec<Figure> {
        let name = "idle: processor time of all components";
        vec![
            Figure::new(name, Unit::PercentOfCore, self.supervised)
                .beside(self.alone)
                .target(Target::WithinBeside),
        ]
    }
}

/// Keeps khad paused on every host until it is dropped.
struct Halted<'a>(&'a Cluster);

impl<'a> Halted<'a> {
    fn all(cluster: &'a Cluster) -> anyhow::Result<Self> {
        let halted = Self(cluster);
        for host in cluster.lab().hosts() {
            let found = host.signal("khad", Signal::STOP);
            ensure!(found > 0, "{} runs no khad", host.name());
        }
        Ok(halted)
    }
}

impl Drop for Halted<'_> {
    fn drop(&mut self) {
        for host in self.0.lab().hosts() {
            host.signal("khad", Signal::CONT);
        }
    }
}

/// Measures the total CPU use of all components, in percent of a core.
fn sample(cluster: &Cluster) -> anyhow::Result<f64> {
    thread::sleep(PAUSE);
    let (began_us, before) = (now_us(), components(cluster)?);
    thread::sleep(WINDOW);
    let (ended_us, after) = (now_us(), components(cluster)?);
    ensure!(
        before.keys().eq(after.keys()),
        "a component ended or was started while nothing happened"
    );
    let grown: Duration = before
        .values()
        .zip(after.values())
        .map(|(before, after)| after.saturating_sub(*before))
        .sum();
    Ok(100.0 * grown.as_secs_f64() / seconds_between(began_us, ended_us))
}

/// The processor time of every component of every host, by its process.
fn components(cluster: &Cluster) -> anyhow::Result<BTreeMap<u32, Duration>> {
    let mut times = BTreeMap::new();
    for host in cluster.names() {
        for pid in cluster.component_pids(&host).into_values().flatten() {
            times.insert(pid, spent(pid)?);
        }
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overhead_is_compared_with_unsupervised_components() {
        let met = |supervised: &[f64]| {
            let supervision = Supervision {
                supervised: supervised.to_vec(),
                alone: vec![30.0, 31.0, 32.0],
            };
            supervision.figures()[0].met
        };
        assert_eq!(met(&[31.0, 31.9, 40.0]), Some(true));
        assert_eq!(met(&[32.1, 32.2, 32.3]), Some(false));
        assert_eq!(met(&[]), None);
    }
}
