//! Read-only checks of this host. Each yields a finding and a suggested fix.
//!
//! `init` and `join` run the quick checks. Measuring the disk, name resolution, scheduling delay and network paths takes seconds, so
//! only a full preflight does that.

mod address_conflict;
pub mod argument_files;
pub mod bundle;
pub mod external;
pub mod flags;
mod gate;
pub mod health_check;
mod host;
pub mod kubelets;
pub mod node;
mod options;
mod paths;
pub mod ranges;
mod resources;
pub mod rollout;
mod scheduling_delay;
pub mod sites;
pub mod spec_files;
mod vip;
pub mod vip_change;

use std::net::IpAddr;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::config::sibling_binary;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_host::bundle::host_arch;
use khactl_host::network;
use khactl_model::spec::{
    AddressPrefix, ClusterSpec, HostFactsForSpec, InterfaceFacts, KnownNetworks, KubernetesVersion,
    Mode, Problem, SpecProblems, ValidSpec, check_on_host, check_on_witness, complete_version,
};
use khactl_model::state::{ClusterState, Role};
use khactl_plan::Delay;
use khactl_proto::v1::{AdmitResponse, Finding, finding::Level};

pub use host::unmet;
pub use options::Options;
pub use paths::{explain_stall, lease_silent_ms, probe_from_here as paths_from};
use resources::Ports;

/// This host's own address.
///
/// # Errors
/// No address is configured, and there is no default route to derive one from.
pub fn own_address(agent: &Agent, context: &str) -> Result<IpAddr, AgentError> {
    agent.config.advertise_address.ok_or_else(|| {
        AgentError::new(
            codes::NO_DEFAULT_ROUTE,
            context,
            "cannot determine this host's address: it has no default route",
            "set advertiseAddress in /etc/khactl/khad.yaml, then run `systemctl restart khad`",
        )
    })
}

/// How this host comes to its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// It creates a new cluster, which is the only chance to choose the ranges.
    Creates,
    Joins,
    /// It takes over existing data, as in a restore or an import. What does not affect the control plane must not delay that.
    Resumes,
}

/// Runs all checks. Those that need a spec are skipped if there is none.
pub async fn findings(agent: &Agent, options: &Options) -> Vec<Finding> {
    let Options {
        spec_yaml, file, ..
    } = options;
    let state = agent.member().map(|member| member.cluster.state());
    let parsed = (!spec_yaml.is_empty()).then(|| {
        let spec = parse_spec(spec_yaml, state.as_deref())?;
        // A host that joins gets the cluster's stored spec.
        let is_stored = options.joins;
        Ok::<_, SpecProblems>(if is_stored {
            spec
        } else {
            with_defaults(spec, state.as_deref())
        })
    });
    let (spec, mut all) = match &parsed {
        None => (None, Vec::new()),
        Some(Ok(spec)) => (Some(spec), Vec::new()),
        Some(Err(problems)) => {
            let findings = problems.problems.iter().map(|p| spec_finding(file, p));
            (None, findings.collect())
        }
    };
    let own = agent.member().and_then(|member| member.cluster.host());
    let witness = own.map_or(options.witness, |host| host.role == Role::Witness);
    all.extend(check(agent, spec, file, Ports::All, witness).await);
    if let Some(spec) = spec {
        let arrival = match (agent.member(), options.joins) {
            (Some(_), _) => Arrival::Resumes,
            (None, true) => Arrival::Joins,
            (None, false) => Arrival::Creates,
        };
        all.extend(of_network_and_node(agent, spec, witness, arrival).await);
    }
    match spec {
        Some(spec) if options.joins => bundle::allow_fetchable(&mut all, spec, host_arch()).await,
        Some(spec) => all.extend(bundle::node_finding(spec).await),
        None => {}
    }
    // The scheduling delay is measured afterwards, because the disk test would distort it.
    let ((measured, fsync_p99_us), paths, vip, conflict) = tokio::join!(
        host::slow_checks(agent, spec),
        paths::probe_all(agent, spec, &options.peers),
        vip::findings(agent, spec, options.joins),
        address_conflict::finding(agent.config.advertise_address),
    );
    all.extend(measured);
    let active = host::active_spec(agent);
    let plane = spec.or(active.as_ref()).map(|spec| &spec.control_plane);
    if let Some(fsync_p99_us) =
        fsync_p99_us.filter(|_| plane.is_none_or(|plane| plane.mode == Mode::Managed))
    {
        let profile = plane.map(|plane| plane.etcd.profile).unwrap_or_default();
        all.push(to_proto(khactl_plan::preflight::etcd_timing::finding(
            profile,
            fsync_p99_us,
            paths.round_trip_us,
        )));
    }
    all.extend(paths.findings);
    if let Some(spec) = spec.or(active.as_ref()) {
        all.extend(
            sites::findings(agent, spec, witness, &paths.facts)
                .await
                .into_iter()
                .map(to_proto),
        );
    }
    all.extend(vip);
    all.extend(conflict);
    let lease_ms = spec.map(|spec| spec.vip.lease_ms());
    all.extend(
        delays(agent, paths.round_trip_us)
            .await
            .map(|measured| scheduling_delay::finding(&measured, lease_ms)),
    );
    all
}

/// Returns the delays that the local khavip has measured, if it takes part in a lease. Otherwise measures them now. `round_trip_us` is
/// the round trip to a majority, if known.
async fn delays(agent: &Agent, round_trip_us: Option<u32>) -> Option<scheduling_delay::Measured> {
    let reported = agent.member().and_then(|member| {
        let view = member.views.vip.borrow();
        let vip = view.fact.as_ref()?;
        let delay = Delay::of(vip).filter(|delay| delay.round_trip_us > 0)?;
        Some(scheduling_delay::Measured {
            delay,
            refused: (!vip.realtime).then(|| "khavip could not obtain it".to_owned()),
            answered: true,
        })
    });
    match reported {
        Some(reported) => Some(reported),
        None => scheduling_delay::measure(round_trip_us).await,
    }
}

/// The checks of the cluster's ranges, and khanode's.
async fn of_network_and_node(
    agent: &Agent,
    spec: &ValidSpec,
    witness: bool,
    arrival: Arrival,
) -> Vec<Finding> {
    let mut found = Box::pin(node::findings(agent, spec, witness)).await;
    if !witness {
        let is_unanswered = found.iter().any(|one| one.check == node::UNANSWERED);
        found.extend(ranges::findings(spec, arrival, is_unanswered));
    }
    if arrival == Arrival::Resumes {
        for one in found
            .iter_mut()
            .filter(|one| one.level() == Level::Blocking)
        {
            one.set_level(Level::Warning);
        }
    }
    found
}

/// Runs the quick checks that need no spec, before a join contacts the cluster.
///
/// # Errors
/// A finding keeps this host from contacting the cluster. The error then lists all blocking findings. Otherwise
/// [`admit_joining_host`] finds them again, and reports them together with those that need the spec.
pub async fn refuse_without_spec(agent: &Agent, context: &str) -> Result<(), AgentError> {
    // In external mode, an existing control plane legitimately uses the other ports.
    let (mut findings, conflict) = tokio::join!(
        check(agent, None, "", Ports::AgentOnly, false),
        address_conflict::finding(agent.config.advertise_address),
    );
    findings.extend(conflict);
    if findings.iter().any(resources::prevents_contact) {
        refuse(findings, context)
    } else {
        Ok(())
    }
}

/// Runs the quick checks on a cluster's first host, and returns the warnings to show.
///
/// # Errors
/// There are blocking findings. The error lists all of them.
pub async fn admit_first_host(
    agent: &Agent,
    spec: &ValidSpec,
    file: &str,
    arrival: Arrival,
    context: &str,
) -> Result<Vec<String>, AgentError> {
    let (mut findings, vip, conflict) = tokio::join!(
        check(agent, Some(spec), file, Ports::All, false),
        vip::findings(agent, Some(spec), false),
        address_conflict::finding(agent.config.advertise_address),
    );
    findings.extend(vip);
    findings.extend(conflict);
    findings.extend(of_network_and_node(agent, spec, false, arrival).await);
    admit(findings, spec, context)
}

/// The same for a joining host, whose agent already listens on its port. A missing bundle does not block if it can be fetched:
/// the members have this host's architecture, and khad may write to the bundle's directory.
///
/// # Errors
/// There are blocking findings.
pub async fn admit_joining_host(
    agent: &Agent,
    spec: &ValidSpec,
    dry_run: &AdmitResponse,
    context: &str,
) -> Result<Vec<String>, AgentError> {
    let (file, witness) = ("the cluster's spec", dry_run.witness);
    let mut findings = check(agent, Some(spec), file, Ports::ExceptAgent, witness).await;
    bundle::allow_fetchable(&mut findings, spec, &dry_run.bundle_arch).await;
    findings.extend(of_network_and_node(agent, spec, witness, Arrival::Joins).await);
    admit(findings, spec, context)
}

/// Returns the warnings about this host. `init` shows those about the spec and its version itself.
fn admit(
    findings: Vec<Finding>,
    spec: &ValidSpec,
    context: &str,
) -> Result<Vec<String>, AgentError> {
    let of_version = bundle::support(spec);
    let is_shown = |one: &&Finding| {
        one.level() == Level::Warning && one.check != "spec" && !of_version.contains(one)
    };
    let describe = |one: &Finding| {
        format!(
            "{}: {} ({}); {}",
            one.check, one.finding, one.code, one.cure
        )
    };
    let warnings = findings.iter().filter(is_shown).map(describe).collect();
    refuse(findings, context).map(|()| warnings)
}

/// Parses a user's spec. A VIP without a prefix gets it from the active spec of `state`, or else from this host's networks. A minor
/// version gets its patch release from the bundle.
///
/// # Errors
/// Every problem in the spec.
pub fn parse_spec(text: &str, state: Option<&ClusterState>) -> Result<ValidSpec, SpecProblems> {
    let active = state.and_then(ClusterState::readable_spec);
    let up = interface_facts()
        .into_iter()
        .filter(|interface| interface.up);
    let networks = KnownNetworks {
        active: active
            .map(|spec| spec.vip.addresses.clone())
            .unwrap_or_default(),
        host: up.flat_map(|interface| interface.addresses).collect(),
    };
    let completed = complete_version(text, |bundle, _| {
        KubernetesVersion::parse(
            &khactl_bundle::Source::Directory(bundle.into())
                .manifest()?
                .kubernetes,
        )
    });
    ClusterSpec::parse_with_networks(completed.as_deref().unwrap_or(text), networks)
}

/// Completes the spec of `init` or `preflight`. A cluster that exists keeps its own values.
pub fn with_defaults(spec: ValidSpec, state: Option<&ClusterState>) -> ValidSpec {
    match state.and_then(ClusterState::readable_spec) {
        Some(active) => spec.with_flags_of(&active).with_defaults_of(&active),
        None => spec.for_new_cluster(),
    }
}

/// Combines a spec's problems into one error.
pub fn spec_error(problems: &SpecProblems, file: &str, context: &str) -> AgentError {
    AgentError::new(
        problems.code(),
        context,
        problems.clone().in_file(spec_name(file)),
        "correct the spec; nothing was changed",
    )
}

/// A spec's warnings, each with its file, line and advice.
pub fn spec_warnings(spec: &ValidSpec, file: &str) -> Vec<String> {
    let warnings = spec.warnings().iter();
    warnings
        .map(|warning| format!("{}. {}", warning.in_file(spec_name(file)), warning.advice))
        .collect()
}

fn spec_name(file: &str) -> &str {
    if file.is_empty() {
        "cluster.yaml"
    } else {
        file
    }
}

pub fn refuse(findings: Vec<Finding>, context: &str) -> Result<(), AgentError> {
    let blocking: Vec<_> = findings
        .into_iter()
        .filter(|f| f.level() == Level::Blocking)
        .collect();
    let lines = |text: fn(&Finding) -> &str| {
        let mut lines: Vec<&str> = blocking.iter().map(text).collect();
        lines.dedup();
        lines.join("\n")
    };
    match blocking.as_slice() {
        [] => Ok(()),
        [only] => Err(AgentError::new(
            &only.code,
            context,
            &only.finding,
            only.cure.clone(),
        )),
        _ => Err(AgentError::new(
            codes::PREFLIGHT_FAILED,
            context,
            lines(|f| &f.finding),
            lines(|f| &f.cure),
        )),
    }
}

async fn check(
    agent: &Agent,
    spec: Option<&ValidSpec>,
    file: &str,
    ports: Ports,
    witness: bool,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(host::quick_checks(agent, spec).await);
    findings.extend(resources::findings(agent, spec, ports).await);
    if let Some(spec) = spec {
        findings.extend(on_host(agent, spec, file, witness));
        findings.extend(spec.warnings().iter().map(|warning| Finding {
            level: Level::Warning.into(),
            ..spec_finding(file, warning)
        }));
        findings.extend(bundle::findings(agent, spec).await);
        findings.extend(external::findings(spec, agent.config.advertise_address).await);
    }
    findings.push(gate::finding(&sibling_binary("khavip")).await);
    findings
}

fn to_proto(found: khactl_plan::preflight::Finding) -> Finding {
    use khactl_plan::preflight::Level as PlanLevel;
    let level = match found.level {
        PlanLevel::Fine => Level::Ok,
        PlanLevel::Info => Level::Info,
        PlanLevel::Warning => Level::Warning,
        PlanLevel::Blocking => Level::Blocking,
    };
    Finding {
        level: level.into(),
        check: found.check.into(),
        finding: found.finding,
        cure: found.cure,
        code: found.code.into(),
    }
}

fn passed(check: &str, finding: impl Into<String>) -> Finding {
    Finding {
        level: Level::Ok.into(),
        check: check.into(),
        finding: finding.into(),
        cure: String::new(),
        code: String::new(),
    }
}

fn blocking(check: &str, code: &str, finding: impl Into<String>, cure: &str) -> Finding {
    Finding {
        level: Level::Blocking.into(),
        check: check.into(),
        finding: finding.into(),
        cure: cure.into(),
        code: code.into(),
    }
}

fn interface_facts() -> Vec<InterfaceFacts> {
    network::interfaces()
        .unwrap_or_default()
        .into_iter()
        .map(|interface| InterfaceFacts {
            addresses: interface
                .addresses
                .iter()
                .filter_map(|(address, prefix)| AddressPrefix::new(*address, *prefix).ok())
                .collect(),
            name: interface.name,
            up: interface.up,
        })
        .collect()
}

fn on_host(agent: &Agent, spec: &ValidSpec, file: &str, witness: bool) -> Vec<Finding> {
    let interfaces = interface_facts();
    let validate = if witness {
        check_on_witness
    } else {
        check_on_host
    };
    let problems = validate(
        spec,
        &HostFactsForSpec {
            interfaces,
            own_address: agent.config.advertise_address,
            // `resources` checks the ports, and also names the processes that hold them.
            listeners: Vec::new(),
        },
    );
    if problems.is_empty() {
        return vec![passed("spec", "valid for this host")];
    }
    problems.iter().map(|p| spec_finding(file, p)).collect()
}

fn spec_finding(file: &str, problem: &Problem) -> Finding {
    let finding = problem.in_file(spec_name(file));
    blocking("spec", &problem.code.to_string(), finding, &problem.advice)
}
