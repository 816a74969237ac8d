//! `khactl check`: tries what applications need, in a temporary namespace.
//!
//! A check is a function from a [`Session`] to an [`Outcome`]. What it creates in the session's
//! namespace is deleted with that. An add-on declares its own check. To add another, call it in
//! [`try_all`], and add its name to [`CHECKS`].

mod api_servers;
mod cluster;
pub(super) mod failover;
mod from_hosts;
mod kubelet;
mod pods;
mod report;
mod traffic;
mod uplink;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use khactl_errors::{chain, codes};
use khactl_kube::builtin::ADDONS;
use khactl_kube::check::{Fault, Outcome, Session};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) use self::pods::default_image;
use self::report::Report;
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::Output;

const CONTEXT: &str = "check the cluster";
/// Every report has these, and then those of the add-ons.
const CHECKS: &[&str] = &[
    "api",
    "pods",
    "logs",
    "exec",
    "network",
    "service",
    "uplink",
    "node-port",
    "host-service",
    "api-to-pod",
];
/// The lifetime of a run's certificate and namespace grows with its timeout.
const TIMEOUT_MAX: Duration = Duration::from_hours(1);

/// The arguments of `khactl check`.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The BusyBox image for the Pods; by default, the one that `khactl bundle images` lists
    #[arg(long, value_name = "IMAGE", conflicts_with_all = ["failover", "watch"])]
    pub image: Option<String>,
    /// Use this kubeconfig instead of asking the agent for one
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// How long to repeat a failing check, up to 1h; Pods get at least 2m to start
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::timespan::parse, conflicts_with_all = ["failover", "watch"])]
    pub timeout: Duration,
    #[command(flatten)]
    pub failover: failover::FailoverArgs,
}

pub(super) async fn run(
    agent: &Agent,
    args: &CheckArgs,
    output: Output,
) -> Result<ExitCode, Failure> {
    let kubeconfig = args.kubeconfig.as_deref();
    if args.failover.is_requested() {
        return Box::pin(failover::run(agent, &args.failover, kubeconfig, output)).await;
    }
    if args.timeout > TIMEOUT_MAX {
        return Err(failure::usage("--timeout can be at most 1h"));
    }
    let cluster = Box::pin(cluster::read(agent, kubeconfig, args.timeout)).await?;
    let mut report = Report::new(output);
    // From here on, a signal cannot end the process between the namespace's creation and its deletion.
    let mut signals = Signals::catch()?;
    let entrance = api_servers::entrance(&cluster);
    let image = args.image.clone();
    let image = image.unwrap_or_else(|| default_image(cluster.spec.as_ref()));
    let session = match Box::pin(Session::open(cluster, image, args.timeout)).await {
        Ok(session) => session,
        Err(error) => {
            report.add("api", api_servers::fault(&entrance, &error).into());
            report.skip_missing(&names(), "the check has no namespace");
            return report.finish();
        }
    };
    let interrupted = tokio::select! {
        () = Box::pin(try_all(&session, &mut report)) => false,
        () = signals.next() => true,
    };
    if interrupted {
        let advice = "run `khactl check` again";
        let fault = Fault::new(codes::CHECK_INTERRUPTED, "a signal ended the run", advice);
        report.add("interrupted", fault.into());
        report.skip_missing(&names(), "the run was interrupted");
    }
    let cleanup: Outcome = tokio::select! {
        outcome = Box::pin(session.close()) => outcome,
        () = signals.next() => session.left_behind("a signal ended the cleanup").into(),
    };
    report.add("cleanup", cleanup);
    report.finish()
}

/// A check is skipped if one that it relies on has failed, so that a fault is reported under its own cause.
async fn try_all(session: &Session, report: &mut Report) {
    for outcome in api_servers::check(session).await {
        report.add("api", outcome);
    }
    let (pods, outcome) = pods::start(session).await;
    report.add("pods", outcome);
    if pods.is_empty() {
        report.skip_missing(&names(), "no Pod runs");
        return;
    }
    let (logs, (clients, exec)) =
        tokio::join!(kubelet::logs(session, &pods), kubelet::exec(session, &pods));
    report.add("logs", logs);
    report.add("exec", exec);
    if clients.is_empty() {
        report.skip_missing(&names(), "exec works in no Pod");
        return;
    }
    let network = traffic::network(session, &clients, &pods);
    report.add("network", network.await);
    let service = traffic::service(session, &clients, &pods);
    report.after(&["network"], "service", service).await;
    let outward = uplink::outward(session, &clients);
    report.after(&["api", "network"], "uplink", outward).await;
    let inward = Box::pin(uplink::node_port(session, &clients, &pods));
    report
        .after(&["network", "service", "uplink"], "node-port", inward)
        .await;
    let from_host = from_hosts::service(session, &pods);
    report
        .after(&["network", "service"], "host-service", from_host)
        .await;
    let from_api = from_hosts::api_servers(session, &pods);
    report
        .after(&["api", "network"], "api-to-pod", from_api)
        .await;
    for check in ADDONS.iter().filter_map(|addon| addon.check.as_ref()) {
        let run = (check.run)(session, &pods, &clients);
        report.after(check.needs, check.name, run).await;
    }
}

/// The names of all checks. Those that a run does not reach are shown as skipped.
fn names() -> Vec<&'static str> {
    let checks = ADDONS.iter().filter_map(|addon| addon.check.as_ref());
    let own = CHECKS.iter().copied();
    own.chain(checks.map(|check| check.name)).collect()
}

/// Ctrl-C, a termination and a closed terminal.
struct Signals([Signal; 3]);

impl Signals {
    fn catch() -> Result<Self, Failure> {
        let catch = |kind| {
            signal(kind).map_err(|error| {
                let advice = "check whether this host is out of file descriptors";
                Failure::new(codes::RUNTIME_NOT_STARTED, CONTEXT, chain(&error), advice)
            })
        };
        Ok(Self([
            catch(SignalKind::interrupt())?,
            catch(SignalKind::terminate())?,
            catch(SignalKind::hangup())?,
        ]))
    }

    async fn next(&mut self) {
        futures::future::select_all(self.0.iter_mut().map(|one| Box::pin(one.recv()))).await;
    }
}
