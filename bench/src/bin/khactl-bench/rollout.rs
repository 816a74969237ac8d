//! How long `site.yml` takes from three prepared hosts to a cluster that serves, how much of that is khactl's own, and how
//! large the package is that it installs.
//!
//! A prepared host has systemd, sshd, Python, the package's dependencies and the bundle.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, ensure};
use khactl_bench::figure::{Figure, Target, Unit};
use khactl_lab::measure::now_us;
use khactl_tests::{Hosts, Packages};
use serde_json::json;

use crate::milestone::seconds_between;

const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];
const SITE_S_MAX: f64 = 60.0;
const OWN_S_MAX: f64 = 25.0;
const DEB_MIB_MAX: f64 = 30.0;
/// The tasks in which Ansible waits for khactl. The remaining time is spent in Ansible, file copies and apt.
const OWN: [&str; 8] = [
    "Query each agent's cluster status",
    "Run khactl preflight",
    "Import the archive",
    "Bootstrap the cluster, or resume the bootstrap",
    "Get a token for this host",
    "Join",
    "Compare the spec with the active spec",
    "Wait until all hosts are ready and one holds the VIP",
];

/// Tasks that take longer than this are printed.
const LONG_S: f64 = 1.0;

/// The results so far.
#[derive(Debug, Default)]
pub(crate) struct Rollouts {
    site_s: Vec<f64>,
    own_s: Vec<f64>,
    deb_mib: Vec<f64>,
}

impl Rollouts {
    /// Measures `rounds` rollouts, each on new hosts.
    pub(crate) fn measure(&mut self, rounds: usize) -> anyhow::Result<()> {
        let deb = Packages::released().context("there is no package: run `make package` first")?;
        let bytes = fs::metadata(&deb)
            .with_context(|| format!("cannot look at {}", deb.display()))?
            .len();
        let kib = u32::try_from(bytes.div_ceil(1 << 10)).context("the package is too large")?;
        self.deb_mib.push(f64::from(kib) / 1024.0);
        for round in 1..=rounds {
            eprintln!("roll-out, round {round} of {rounds}");
            let hosts = Hosts::up("bench", HOSTS.len());
            let inventory = hosts.inventory(&HOSTS, &json!({ "khactl_package": deb }));
            // Makes Ansible's own environment where it is missing, and changes nothing.
            hosts.playbook("site", &inventory, &["--check"]).ok();
            let began_us = now_us();
            let mut site = hosts
                .playbook_command("bench", "site", &inventory, &[])
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()
                .context("the playbook does not start")?;
            let output = site.stdout.take().context("it has no output")?;
            let lines: Vec<_> = BufReader::new(output)
                .lines()
                .map_while(Result::ok)
                .map(|line| (now_us(), line))
                .collect();
            let status = site.wait().context("the playbook is lost")?;
            let ended_us = now_us();
            ensure!(status.success(), "the playbook failed: {lines:?}");
            self.site_s.push(seconds_between(began_us, ended_us));
            let tasks = tasks(&lines);
            let own = tasks.iter().filter(|(name, _)| OWN.contains(name));
            self.own_s.push(own.map(|(_, seconds)| seconds).sum());
            for (name, seconds) in tasks.iter().filter(|(_, seconds)| *seconds >= LONG_S) {
                eprintln!("  {seconds:5.1} s  {name}");
            }
        }
        Ok(())
    }

    pub(crate) fn figures(self) -> Vec<Figure> {
        vec![
            Figure::new("site.yml: three hosts serve", Unit::Seconds, self.site_s)
                .target(Target::ValueMax(SITE_S_MAX)),
            Figure::new("  of which khactl's own", Unit::Seconds, self.own_s)
                .target(Target::ValueMax(OWN_S_MAX)),
            Figure::new("package: size", Unit::Mebibytes, self.deb_mib)
                .target(Target::ValueMax(DEB_MIB_MAX)),
        ]
    }
}

/// The tasks in their order with the seconds that each took, out of a playbook's lines and when each came: a task lasts until the next
/// headline.
fn tasks(lines: &[(u64, String)]) -> Vec<(&str, f64)> {
    let headlines: Vec<_> = lines
        .iter()
        .filter(|(_, line)| line.starts_with("TASK [") || line.starts_with("PLAY "))
        .collect();
    headlines
        .windows(2)
        .filter(|pair| pair[0].1.starts_with("TASK ["))
        .map(|pair| (name_of(&pair[0].1), seconds_between(pair[0].0, pair[1].0)))
        .collect()
}

/// `Join` of `TASK [khactl.cluster.khactl : Join] ****`.
fn name_of(headline: &str) -> &str {
    let inside = headline.split(['[', ']']).nth(1).unwrap_or_default();
    inside.rsplit(" : ").next().unwrap_or(inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_lasts_until_the_next_headline() {
        let lines = [
            (0, "PLAY [Make the hosts one control plane] ***"),
            (1_000_000, "TASK [khactl.cluster.khactl : Install it] ***"),
            (5_000_000, "changed: [cp1]"),
            (6_000_000, "TASK [khactl.cluster.khactl : Join] ***"),
            (8_000_000, "changed: [cp2] => [Join]"),
            (9_000_000, ""),
            (9_500_000, "TASK [Wait for the agent] ***"),
            (
                10_000_000,
                "TASK [khactl.cluster.khactl : End the turn] ***",
            ),
            (12_000_000, "PLAY RECAP ***"),
        ]
        .map(|(at_us, line)| (at_us, line.to_owned()));
        let names = ["Install it", "Join", "Wait for the agent", "End the turn"];
        let seconds = [5.0, 3.5, 0.5, 2.0];
        for ((task, expected), (name, took)) in names.iter().zip(seconds).zip(tasks(&lines)) {
            assert_eq!(*task, name);
            assert!((expected - took).abs() < 1e-9, "{name}: {took}");
        }
    }

    #[test]
    fn khactls_tasks_are_tasks_of_the_role() {
        let directory = khactl_tests::repository().join("ansible/roles/khactl/tasks");
        let texts: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| fs::read_to_string(entry.unwrap().path()).unwrap())
            .collect();
        for name in OWN {
            let headline = format!("- name: {name}\n");
            let found = texts.iter().any(|text| text.contains(&headline));
            assert!(found, "no task is called {name:?}");
        }
    }
}
