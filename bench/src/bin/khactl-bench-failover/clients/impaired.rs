//! cp1 has every role, and half fails. Each trial gets a new cluster, because khactl distrusts a host for longer after a relapse.
//!
//! In keepalived's trials khactl only reports, or keepalived would benefit from its moving etcd's leadership.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use khactl_lab::measure::{micros, now_us};
use khactl_lab::{Fault, LabOptions};
use khactl_tests::{Api, Cluster, LONG, binaries_dir, built_bundle, until};

use super::loss::prepare;
use super::traffic::CONFIG_MAPS;
use crate::contender::Contender;
use crate::keepalived::Keepalived;

const IMPAIRED: &str = "cp1";
/// Each fault, with the words by which `khactl status` names it.
const FAULTS: [(&str, Fault, &str); 3] = [
    ("MTU black hole", Fault::Mtu(1450), "packets larger"),
    ("Lost gateway", Fault::LostGateway, "gateway"),
    ("Slow disk", Fault::SlowDisk, "disk"),
];
/// A contender that needs longer has not recovered.
const LIMIT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of consecutive writes that show a recovery, or the usual latency.
const WINDOW: usize = 30;

/// How long a write took; `None` if it failed or has not returned.
type Latency = Option<Duration>;

pub(super) fn measure(rounds: usize) -> anyhow::Result<String> {
    anyhow::ensure!(rounds > 0, "there is no round to measure: give 1 or more");
    let mut table = String::from(
        "| Median (worst) | Writes recover: khactl | Writes recover: keepalived + haproxy | `status` names the cause |\n|---|---|---|---|\n",
    );
    for (name, fault, words) in FAULTS {
        let mut columns = [const { Vec::new() }; 3];
        for _ in 0..rounds {
            let (recovered, named) = trial(Contender::KhactlLan, fault, Some(words))?;
            let (beside, _) = trial(Contender::KeepalivedHaproxy, fault, None)?;
            for (column, time) in columns.iter_mut().zip([recovered, beside, named]) {
                column.push(time);
            }
        }
        let row = format!("| {name} | {} |", columns.map(cell).join(" | "));
        eprintln!("{row}");
        writeln!(table, "{row}")?;
    }
    Ok(table)
}

fn cell(mut times: Vec<Option<Duration>>) -> String {
    times.sort_by_key(|time| time.unwrap_or(Duration::MAX));
    let shown = |time: Option<Duration>| match time {
        Some(time) => format!("{:.1} s", time.as_secs_f64()),
        None => format!("not in {} s", LIMIT.as_secs()),
    };
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    format!("{} ({})", shown(median), shown(worst))
}

fn form(contender: Contender) -> Cluster {
    let options = LabOptions {
        hosts: 3,
        disks: true,
        binaries_dir: Some(binaries_dir()),
        ..LabOptions::default()
    };
    let cluster = Cluster::boot_lab("benchimpair", &built_bundle(), options);
    let gateway = cluster.lab().client().address();
    for host in cluster.names() {
        cluster.sh(&host, &format!("ip route replace default via {gateway}"));
    }
    let policy = if contender.is_khactl() {
        "avoid"
    } else {
        "report"
    };
    cluster.form_from(&format!(
        "{}    apiServer: {{extraSans: [{}]}}\n  failover: {{impairedHosts: {policy}}}\n",
        cluster.spec().yaml(),
        Contender::KeepalivedHaproxy.vip()
    ));
    cluster
}

/// The times from the fault until the writes have recovered, and until the status has `words`.
fn trial(
    contender: Contender,
    fault: Fault,
    words: Option<&str>,
) -> anyhow::Result<(Option<Duration>, Option<Duration>)> {
    let cluster = form(contender);
    let keepalived = (!contender.is_khactl()).then(|| Keepalived::up(&cluster, &[contender]));
    let keepalived = keepalived.transpose()?;
    prepare(&cluster, keepalived.as_ref());
    cluster
        .khactl(IMPAIRED, &["leader", "transfer", IMPAIRED])
        .ok();
    let write_until = |done: &(dyn Fn(&[Latency]) -> bool + Sync)| {
        let api = cluster.api();
        cluster.inside("client", || writes(&api, contender.target(), done))
    };
    let usual = until("the writes succeed", LONG, || {
        p90(&write_until(&|so_far| so_far.len() >= WINDOW))
    });
    let slowest = (fault == Fault::SlowDisk).then_some(2 * usual);

    let began_us = now_us();
    cluster.lab().impair(&fault.on(IMPAIRED))?;
    let (latencies, named) = thread::scope(|scope| {
        let named = scope.spawn(|| await_named(&cluster, words?, began_us));
        let latencies = write_until(&|so_far| recovery(so_far, slowest).is_some());
        (latencies, named.join().expect("measured"))
    });
    cluster.lab().heal_all().context("cannot end the fault")?;
    Ok((recovery(&latencies, slowest), named))
}

fn await_named(cluster: &Cluster, words: &str, began_us: u64) -> Option<Duration> {
    loop {
        let problems = cluster.status("cp2").map(|status| status.problems);
        let waited = Duration::from_micros(now_us() - began_us);
        if waited > LIMIT {
            return None;
        }
        let mut problems = problems.iter().flatten();
        if problems.any(|problem| problem.host == IMPAIRED && problem.text.contains(words)) {
            return Some(waited);
        }
        thread::sleep(Duration::from_millis(250));
    }
}

/// Starts a write every period, until `done` or until a window that begins at the limit is complete. None waits for an earlier one.
fn writes(api: &Api, server: SocketAddr, done: impl Fn(&[Latency]) -> bool) -> Vec<Latency> {
    let count = usize::try_from(micros(LIMIT) / micros(PERIOD)).expect("a few hundred") + WINDOW;
    let results = vec![OnceLock::new(); count];
    let so_far = |count| -> Vec<Latency> {
        let started = results.iter().take(count);
        started.map(|result| *result.get()?).collect()
    };
    let mut due_us = now_us();
    let started = thread::scope(|scope| {
        for (number, result) in results.iter().enumerate() {
            if done(&so_far(number)) {
                return number;
            }
            scope.spawn(move || result.set(write(api.at(server))));
            due_us += micros(PERIOD);
            thread::sleep(Duration::from_micros(due_us.saturating_sub(now_us())));
        }
        count
    });
    so_far(started)
}

/// Creates a ConfigMap that needs a full-size packet, on a new connection like kubectl.
fn write(mut api: Api) -> Latency {
    let body = serde_json::json!({"metadata": {"generateName": "bench-"}, "data": {"text": "x".repeat(2_000)}});
    let began_us = now_us();
    let answer = api.call("POST", CONFIG_MAPS, &body.to_string(), TIMEOUT);
    let took = Duration::from_micros(now_us() - began_us);
    (answer.ok()?.status == 201 && took < TIMEOUT).then_some(took)
}

/// `None` unless all writes succeeded.
fn p90(latencies: &[Latency]) -> Latency {
    let mut sorted = latencies.iter().copied().collect::<Option<Vec<_>>>()?;
    sorted.sort();
    sorted.get((sorted.len() * 9).div_ceil(10) - 1).copied()
}

/// When the first write of the first good window was acknowledged. In such a window all writes succeed, and neither the first nor
/// the 90th percentile exceeds `slowest`.
fn recovery(latencies: &[Latency], slowest: Option<Duration>) -> Option<Duration> {
    let slowest = slowest.unwrap_or(TIMEOUT);
    let mut windows = (0..).zip(latencies.windows(WINDOW));
    windows.find_map(|(number, window)| {
        let first = window[0]?;
        (first.max(p90(window)?) <= slowest).then_some(PERIOD * number + first)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_needs_a_whole_window_of_good_writes() {
        let ms = |ms| Some(Duration::from_millis(ms));
        let runs = [(ms(10), 2), (None, 8), (ms(400), 10), (ms(10), WINDOW)];
        let latencies = runs.map(|(latency, count)| vec![latency; count]).concat();
        assert_eq!(recovery(&latencies, None), ms(1_400));
        assert_eq!(recovery(&latencies, ms(20)), ms(2_010));
        assert_eq!(recovery(&latencies[..latencies.len() - 1], ms(20)), None);
        assert_eq!(cell(vec![None, ms(900), ms(3_200)]), "3.2 s (not in 30 s)");
    }
}
