//! cp1 has every role, and half fails. Each trial gets a new cluster, because khactl distrusts a host for longer after a relapse.
//!
//! In keepalived's trials khactl only reports, or keepalived would benefit from its moving etcd's leadership.

use std::fmt::Write as _;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use khactl_lab::measure::now_us;
use khactl_lab::{Fault, LabOptions};
use khactl_tests::{Api, Cluster, LONG, binaries_dir, built_bundle, now_ms, until};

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
/// client-go closes a silent connection after this time.
const TIMEOUT: Duration = Duration::from_secs(45);
/// A write that takes longer does not count as a good one, even if it succeeds.
const STALL: Duration = Duration::from_secs(2);
/// Two for each API server.
const WRITERS: usize = 6;
/// The number of consecutive writes that show a recovery, or the usual latency.
const WINDOW: usize = 30;

#[derive(Debug, Clone, Copy)]
struct Written {
    /// When it ended, counted from the start of the measurement.
    at: Duration,
    /// `None` if it failed.
    took: Option<Duration>,
}

/// keepalived gets a third of the rounds, as after a power loss.
pub(super) fn measure(rounds: usize) -> anyhow::Result<String> {
    anyhow::ensure!(rounds > 0, "there is no round to measure: give 1 or more");
    let mut table = String::from(
        "| Median (worst) | Writes recover: khactl | Writes recover: keepalived + haproxy | `status` names the cause |\n|---|---|---|---|\n",
    );
    for (name, fault, words) in FAULTS {
        let mut columns = [const { Vec::new() }; 3];
        for number in 0..rounds {
            let (recovered, named) = trial(Contender::KhactlLan, fault, Some(words))?;
            columns[0].push(recovered);
            columns[2].push(named);
            if number % 3 == 0 {
                columns[1].push(trial(Contender::KeepalivedHaproxy, fault, None)?.0);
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

/// The times from the fault until the last writer has recovered, and until the status has `words`.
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
    let mut writers: Vec<Api> = (0..WRITERS)
        .map(|_| cluster.api().at(contender.target()))
        .collect();
    let usual = until("the writes succeed", LONG, || {
        let done = |so_far: &[Written]| so_far.len() >= WINDOW;
        p90(&write_side_by_side(&cluster, &mut writers, now_us(), done).concat())
    });
    let slowest = (fault == Fault::SlowDisk).then_some(2 * usual);

    let (began_us, fault_ms) = (now_us(), now_ms());
    cluster.lab().impair(&fault.on(IMPAIRED))?;
    let (written, named) = thread::scope(|scope| {
        let named = scope.spawn(|| await_named(&cluster, words?, began_us));
        let done = |so_far: &[Written]| recovery(so_far, slowest).is_some();
        let written = write_side_by_side(&cluster, &mut writers, began_us, done);
        (written, named.join().expect("measured"))
    });
    cluster.lab().heal_all().context("cannot end the fault")?;
    let each: Option<Vec<_>> = written.iter().map(|own| recovery(own, slowest)).collect();
    cluster.step(&format!(
        "usual latency {usual:.1?}; the writers recovered after {each:.1?}"
    ));
    for event in cluster.events_since(fault_ms) {
        cluster.step(&format!(
            "  {} ms: {}",
            event.at_ms - fault_ms,
            event.message
        ));
    }
    let last = each.and_then(|times| times.into_iter().max());
    Ok((last.filter(|time| *time <= LIMIT), named))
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

/// Each writer keeps its connection and waits for each answer, until it is `done` or has had the time for a window after the limit.
fn write_side_by_side(
    cluster: &Cluster,
    writers: &mut [Api],
    began_us: u64,
    done: impl Fn(&[Written]) -> bool + Sync,
) -> Vec<Vec<Written>> {
    let elapsed = || Duration::from_micros(now_us() - began_us);
    let end = LIMIT + PERIOD * u32::try_from(WINDOW).expect("a few");
    let keep_writing = |api: &mut Api| {
        let mut written = Vec::new();
        while !done(&written) && elapsed() < end {
            let began = elapsed();
            let (has_succeeded, at) = (write(api), elapsed());
            let took = at.saturating_sub(began);
            written.push(Written {
                at,
                took: has_succeeded.then_some(took),
            });
            thread::sleep(PERIOD.saturating_sub(took));
        }
        written
    };
    cluster.inside("client", || {
        thread::scope(|scope| {
            let threads: Vec<_> = (writers.iter_mut())
                .map(|api| scope.spawn(|| keep_writing(api)))
                .collect();
            threads
                .into_iter()
                .map(|it| it.join().expect("written"))
                .collect()
        })
    })
}

/// Creates a ConfigMap that needs a full-size packet.
fn write(api: &mut Api) -> bool {
    let body = serde_json::json!({"metadata": {"generateName": "bench-"}, "data": {"text": "x".repeat(2_000)}});
    api.call("POST", CONFIG_MAPS, &body.to_string(), TIMEOUT)
        .is_ok_and(|answer| answer.status == 201)
}

/// `None` unless all writes succeeded.
fn p90(written: &[Written]) -> Option<Duration> {
    let mut sorted: Vec<_> = written.iter().map(|it| it.took).collect::<Option<_>>()?;
    sorted.sort();
    sorted.get((sorted.len() * 9).div_ceil(10) - 1).copied()
}

/// When the first write of the first good window was acknowledged. In such a window all writes succeed without a stall, and neither the first nor
/// the 90th percentile exceeds `slowest`.
fn recovery(written: &[Written], slowest: Option<Duration>) -> Option<Duration> {
    let slowest = slowest.unwrap_or(STALL);
    written.windows(WINDOW).find_map(|window| {
        let is_good = window[0].took?.max(p90(window)?) <= slowest;
        let has_stall = window.iter().any(|it| it.took > Some(STALL));
        (is_good && !has_stall).then_some(window[0].at)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_needs_a_whole_window_of_good_writes() {
        let ms = |ms| Some(Duration::from_millis(ms));
        let runs = [
            (ms(10), 2),
            (None, 3),
            (ms(10), 4),
            (ms(7_000), 1),
            (ms(400), 10),
            (ms(10), WINDOW),
        ];
        let times = runs.map(|(took, count)| vec![took; count]).concat();
        let written: Vec<_> = (0..)
            .zip(times)
            .map(|(number, took)| Written {
                at: PERIOD * number,
                took,
            })
            .collect();
        assert_eq!(recovery(&written, None), ms(1_000));
        assert_eq!(recovery(&written, ms(20)), ms(2_000));
        assert_eq!(recovery(&written[..written.len() - 1], ms(20)), None);
        assert_eq!(cell(vec![None, ms(900), ms(3_200)]), "3.2 s (not in 30 s)");
    }
}
