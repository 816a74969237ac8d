//! `khactl check --failover` and `--watch`: what a client on this machine sees when the VIP moves.

mod clients;
mod history;
mod moves;
mod route;
mod session;
mod watch;

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use khactl_errors::{chain, codes};
use khactl_proto::v1::KubeconfigRequest;
use serde::Serialize;

use self::clients::Clients;
use self::route::Route;
use self::session::Session;
use crate::commands::confirmation::confirm;
use crate::commands::outage::kubeconfig::{self, Access};
use crate::commands::outage::{self, Event};
use crate::commands::status;
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::{Output, warn};
use crate::{refusal, timespan};

const CONTEXT: &str = "check failover";
/// The lifetime of the agent's certificate, in addition to the duration of `--watch`.
const LIFETIME: Duration = Duration::from_hours(1);
/// The duration that the certificate allows for a `--watch` without `--duration`.
const OPEN_WATCH: Duration = Duration::from_hours(24);

/// The options of `khactl check` that measure failovers
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("measures").args(["failover", "watch"]).multiple(true)))]
pub struct FailoverArgs {
    /// Instead of the other checks, move the VIP to each member and back, and print the outages
    #[arg(long)]
    pub failover: bool,
    /// Move nothing, and measure the outages while you cause a failure
    #[arg(long)]
    pub watch: bool,
    /// Do not ask before moving the VIP
    #[arg(long, requires = "measures")]
    pub yes: bool,
    /// How long --watch measures [default: until Ctrl-C]
    #[arg(long, value_name = "TIME", value_parser = timespan::parse, requires = "watch")]
    pub duration: Option<Duration>,
    /// With --failover or --watch, fail if an outage is longer than this
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = timespan::parse)]
    pub max_outage: Duration,
    /// With --failover or --watch, how long a write may take before the writer reconnects
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = timespan::parse)]
    pub request_timeout: Duration,
}

impl FailoverArgs {
    /// Whether the command measures failovers instead of running the other checks.
    pub fn is_requested(&self) -> bool {
        self.failover || self.watch
    }
}

#[derive(Serialize)]
struct Report {
    passed: bool,
    address: SocketAddr,
    events: Vec<Event>,
}

/// Without a `kubeconfig`, the agent provides one. With one, `--watch` never contacts the agent.
pub(super) async fn run(
    agent: &Agent,
    args: &FailoverArgs,
    kubeconfig: Option<&Path>,
    output: Output,
) -> Result<ExitCode, Failure> {
    let watched = args.duration.or(args.watch.then_some(OPEN_WATCH));
    let life = LIFETIME.saturating_add(watched.unwrap_or_default());
    let mut access = Box::pin(credentials(agent, kubeconfig, life)).await?;
    let route = if args.watch {
        None
    } else {
        Some(Box::pin(confirmed_route(agent, args)).await?)
    };
    let address = target(&access.server, route.as_ref()).await?;
    access.server = address.to_string();
    if route.is_some() && matches!(agent, Agent::Socket(_)) {
        warn(
            "this machine is a member; to test your clients' network, run the check on a workstation",
        );
    }

    let clients = Clients::new(access, address, args.request_timeout);
    let mut session = Session::new(&clients, args)?;
    let measure = Box::pin(async {
        session.await_first_answers().await?;
        match &route {
            Some(route) => moves::run(&mut session, agent, route).await,
            None => watch::run(&mut session).await,
        }
    });
    let outcome = Box::pin(clients.during(measure)).await;
    let events = session.events;
    let outcome = outcome.and_then(|()| history::validate(&events, args.max_outage));
    let report = Report {
        passed: outcome.is_ok(),
        address,
        events,
    };
    let shown = output.show(&report, || {
        if report.events.is_empty() {
            "No outage was measured.".to_owned()
        } else {
            outage::render(&report.events)
        }
    });
    outcome.and(shown).map(|()| ExitCode::SUCCESS)
}

async fn credentials(
    agent: &Agent,
    file: Option<&Path>,
    life: Duration,
) -> Result<Access, Failure> {
    let unusable = |cause: String| {
        Failure::new(
            codes::FAILOVER_KUBECONFIG_UNUSABLE,
            "read the kubeconfig",
            cause,
            "pass --kubeconfig a file from `khactl kubeconfig` or `kubectl config view --minify --flatten`",
        )
    };
    let text = if let Some(path) = file {
        crate::small_file::read_to_string(path)
            .map_err(|error| unusable(format!("{}: {}", path.display(), chain(&error))))?
    } else {
        let mut client = agent.connect().await?;
        let request = KubeconfigRequest {
            ttl_ms: life.as_secs().saturating_mul(1_000),
            masters: true,
            ..KubeconfigRequest::default()
        };
        let answer = client.kubeconfig(request).await;
        let answer = answer.map_err(|status| {
            let mut refused = refusal::failure(agent, "create a kubeconfig", &status);
            refused
                .advice
                .push_str("\nto use your own kubeconfig, pass --kubeconfig");
            refused
        })?;
        answer.into_inner().yaml
    };
    let access = kubeconfig::parse(&text).map_err(unusable)?;
    if access.has_others {
        return Err(unusable("it has several clusters or users".to_owned()));
    }
    Ok(access)
}

async fn confirmed_route(agent: &Agent, args: &FailoverArgs) -> Result<Route, Failure> {
    let route = Route::of(&status::read(agent).await?)?;
    // From here on, every call goes to the same member.
    agent.connect().await?;
    let endpoint = resolve(&agent.to_string()).await;
    if route
        .vips
        .iter()
        .any(|vip| endpoint.iter().any(|at| at.ip() == vip.ip()))
    {
        return Err(failure::usage(
            "--endpoint must be a member's own address, because a VIP that is unreachable could not be moved back",
        ));
    }
    if args.yes {
        return Ok(route);
    }
    let what = format!(
        "The VIP will move to {} and back to {}. Each move resets all connections to it, including those to Services",
        route.stops.join(", "),
        route.home
    );
    confirm(agent, CONTEXT, &what, "yes").await?;
    // The cluster may have changed while the question was open.
    Route::of(&status::read(agent).await?)
}

/// Moves are measured at the VIP itself, because the kubeconfig's server may be a member or another balancer.
async fn target(server: &str, route: Option<&Route>) -> Result<SocketAddr, Failure> {
    let resolved = resolve(server).await;
    let candidates = route.map_or(&resolved, |route| &route.vips);
    let named = candidates.iter().find(|address| resolved.contains(address));
    named
        .or(candidates.first())
        .copied()
        .ok_or_else(|| clients::unusable(server, "the name cannot be resolved"))
}

async fn resolve(server: &str) -> Vec<SocketAddr> {
    let found = tokio::net::lookup_host(server).await;
    found.into_iter().flatten().collect()
}
