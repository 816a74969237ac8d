//! What khanode does on its own host. [`plan_node`] compares the desired state with the [`Facts`], so an effect that is lost or
//! undone is planned again.

mod extensions;
mod facts;
mod history;
mod images;
mod output;
mod permits;
mod problems;
mod selection;
#[cfg(test)]
mod tests;
pub mod trash;

use khactl_model::automation::{Mandate, Permit, kind};
use khactl_model::facts::Problem;
use khactl_model::nodes::{Desired, NodeConfig};

use crate::host::process::delay_ms;

pub use extensions::{DropIn, Extensions};
pub use facts::{Bundle, Daemon, Facts, Image, Process, ServingCertificate, Store, StoredImage};
pub use history::History;
pub use output::KUBELET_STATE_FILES;
pub use permits::Permits;
pub use selection::{Rejection, Selection};

/// How long a process may take to pass its health check.
pub const START_TIMEOUT_MS: u64 = 60_000;
/// The file in khanode's directory with which an operator asks for [`Effect::ResetRuntime`]. An unfinished rebuild also leaves it.
pub const REBUILD_REQUEST: &str = "rebuild-containerd";
/// The shortest time between two attempts that are costly.
const RETRY_MS: u64 = 20_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Stops the kubelet, containerd and every container.
    StopAll(Mandate<kind::RestartPods>),
    /// Takes the kubelet's directory. With `check`, the host must pass preflight first.
    Claim {
        check: bool,
    },
    PrepareKernel {
        pods: bool,
        gaps: Vec<String>,
    },
    /// Passes the desired network to the overlay.
    Connect,
    Select(Box<Selection>, Mandate<kind::RollBackNode>),
    /// Makes this bundle's binaries the ones that shims and containerd find.
    LinkBundle(String),
    RemoveBundle(String),
    /// Writes one of [`Facts::stale_files`].
    Write(String),
    /// Removes one of [`Facts::stray_registry_files`].
    RemoveRegistryFile(String),
    AddPlugins,
    /// Removes the built-in network from the standard CNI directory.
    RemoveCniList,
    /// Makes containerd reachable at its standard path.
    LinkSocket,
    /// Starts the process, or replaces one that has other inputs.
    Start(Daemon),
    Stop(Daemon),
    /// The next plan starts it again. Its containers keep running.
    StopHung(Daemon, Permit<kind::RestartHung>),
    /// Stops everything, and deletes containerd's images and containers. It saves the images that were imported by hand, and never
    /// touches a volume.
    ResetRuntime(Mandate<kind::RebuildContainerd>),
    /// Imports an image of a bundle, and pins it.
    Import {
        bundle: String,
        image: Image,
    },
    /// Imports one of [`Store::saved_images`].
    ImportSaved(String),
    Unpin(String),
    /// Removes a file below the kubelet's directory, which the kubelet creates again.
    RemoveKubeletFile(&'static str, Mandate<kind::RepairKubelet>),
    /// Removes the kubelet's client certificate, so that a new one is requested.
    DiscardCredentials(Permit<kind::RepairKubelet>),
    /// Restores the host ports of these sandboxes.
    MapPorts(Vec<String>),
}

impl Effect {
    /// Whether the effects after it depend on its success.
    pub fn is_required(&self) -> bool {
        matches!(
            self,
            Self::StopAll(_)
                | Self::Claim { .. }
                | Self::PrepareKernel { .. }
                | Self::LinkBundle(_)
                | Self::AddPlugins
                | Self::Start(_)
                | Self::Stop(_)
                | Self::ResetRuntime(_)
        )
    }

    /// If the effect is an automatic action, its permit and the message of its event.
    pub fn action(&self) -> Option<(Permit, String)> {
        let (permit, message) = match self {
            Self::StopAll(mandate) => (mandate.permit()?, "restarted all Pods".into()),
            Self::Select(_, mandate) => (
                mandate.permit()?,
                "returned to the previous configuration".into(),
            ),
            Self::StopHung(daemon, permit) => (permit.untyped(), format!("restarted {daemon}")),
            Self::ResetRuntime(mandate) => (
                mandate.permit()?,
                "began to rebuild containerd's state, which restarts all Pods".into(),
            ),
            Self::RemoveKubeletFile(file, mandate) => {
                (mandate.permit()?, format!("deleted the kubelet's {file}"))
            }
            Self::DiscardCredentials(permit) => (
                permit.untyped(),
                "deleted the kubelet's client certificate".into(),
            ),
            _ => return None,
        };
        Some((permit, message))
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// In the order of execution.
    pub effects: Vec<Effect>,
    pub problems: Vec<Problem>,
    pub advisories: Vec<Problem>,
    /// Everything that should run is healthy, or everything has stopped as it should.
    pub settled: bool,
    /// No kubelet runs with other CAs or certificates than the stored ones.
    pub kubelet_has_keys: bool,
    /// Whether containerd has the images of the desired bundle, if that is known.
    pub imported: Option<bool>,
}

struct Cx<'a> {
    desired: &'a Desired,
    facts: &'a Facts,
    history: &'a History,
    now_ms: u64,
}

/// `history` has already observed `facts`. Times are `CLOCK_BOOTTIME`.
pub fn plan_node(
    desired: &Desired,
    facts: &Facts,
    history: &History,
    mut permits: Permits<'_>,
    now_ms: u64,
) -> Plan {
    let cx = Cx {
        desired,
        facts,
        history,
        now_ms,
    };
    let mut plan = Plan {
        kubelet_has_keys: !facts.kubelet.is_running()
            || (facts.kubelet.is_current() && is_certified(facts)),
        ..Plan::default()
    };
    if desired.stop {
        plan.settled =
            !facts.kubelet.is_running() && !facts.containerd.is_running() && facts.containers == 0;
        plan.effects
            .extend((!plan.settled).then_some(Effect::StopAll(Mandate::Operator)));
        return plan;
    }
    // First, so that no other fault of the node prevents it.
    if desired.holds_kubelet() && facts.kubelet.is_running() {
        plan.effects.push(Effect::Stop(Daemon::Kubelet));
    }
    let holds_turn = desired.switch && facts.extensions.is_incomplete();
    plan.settled = converge(&cx, &mut permits, &mut plan.effects) && !holds_turn;
    plan.problems = problems::all(&cx, permits.rebuild_refusal);
    plan.advisories = extensions::advisories(&cx);
    plan.advisories.extend(problems::unimported_images(&cx));
    plan.imported = images::has_wanted(&cx);
    plan
}

/// Returns whether every process that should run is healthy.
fn converge(cx: &Cx<'_>, permits: &mut Permits<'_>, effects: &mut Vec<Effect>) -> bool {
    let (desired, facts) = (cx.desired, cx.facts);
    let pods = facts.selection.runs_pods(desired);
    prepare_host(cx, pods, effects);

    let next = selection::next(cx);
    if next != facts.selection {
        let switches = next.config != facts.selection.config;
        let rejection = next.rejection.clone().filter(|_| switches);
        let mandate = match rejection {
            Some(Rejection { process, .. }) => {
                let evidence = format!("{process} keeps failing with the new configuration");
                permits
                    .ask(kind::RollBackNode, &process, &evidence)
                    .map(Mandate::Gate)
            }
            None => Some(Mandate::Operator),
        };
        effects.extend(mandate.map(|mandate| Effect::Select(Box::new(next), mandate)));
        if switches {
            return false;
        }
    }
    let Some(config) = &facts.selection.config else {
        return !pods;
    };
    if !facts.is_runnable(config) {
        return false;
    }
    if facts.linked_bundle != config.bundle_digest {
        effects.push(Effect::LinkBundle(config.bundle_digest.clone()));
    }
    if follow_ranges(cx, permits, effects) {
        return false;
    }
    if !facts.unmapped_sandboxes.is_empty() && cx.history.ports.is_due(cx.now_ms) {
        effects.push(Effect::MapPorts(facts.unmapped_sandboxes.clone()));
    }
    if !containerd(cx, permits, effects) {
        return false;
    }
    if facts.extensions.has_unused_cni_list {
        effects.push(Effect::RemoveCniList);
    }
    // A failed import must not keep the kubelet from running the other Pods.
    let has_images = images::import_active(cx, config, effects);
    if !kubelet(cx, permits, effects) {
        return false;
    }
    images::follow_wanted(cx, effects);
    prune(cx, config, effects);
    has_images
}

fn prepare_host(cx: &Cx<'_>, pods: bool, effects: &mut Vec<Effect>) {
    let facts = cx.facts;
    if pods && !facts.owns_kubelet {
        // Preflight would take this node's own kubelet for another's.
        let check = facts.selection.config.is_none() && facts.kubelet.fact.is_none();
        effects.push(Effect::Claim { check });
    }
    // A gap that remains, such as a module that is built in, causes no further attempts.
    let prepare = Effect::PrepareKernel {
        pods,
        gaps: facts.kernel_gaps.clone(),
    };
    if cx.history.prepared.as_ref() != Some(&prepare) {
        effects.push(prepare);
    }
    if !facts.network_is_current {
        effects.push(Effect::Connect);
    }
    // Before the writes, which would follow a stray link.
    let strays = facts.stray_registry_files.iter().cloned();
    effects.extend(strays.map(Effect::RemoveRegistryFile));
    effects.extend(facts.stale_files.iter().cloned().map(Effect::Write));
}

/// Stops the sandboxes that have addresses of former ranges, once their replacements will get new ones.
fn follow_ranges(cx: &Cx<'_>, permits: &mut Permits<'_>, effects: &mut Vec<Effect>) -> bool {
    let selection = &cx.facts.selection;
    let ranges = match &cx.desired.network {
        Some(network) if !network.ranges.is_empty() && network.ranges != selection.ranges => {
            &network.ranges
        }
        _ => return false,
    };
    let configured = |range| cx.facts.cni_config.contains(&format!("\"{range}\""));
    if !ranges.iter().all(configured) {
        return false;
    }
    if !selection.ranges.is_empty() {
        let evidence = "the node's pod range has changed";
        let Some(permit) = permits.ask(kind::RestartPods, "pods", evidence) else {
            return false;
        };
        effects.push(Effect::StopAll(Mandate::Gate(permit)));
    }
    let next = Selection {
        ranges: ranges.clone(),
        ..selection.clone()
    };
    effects.push(Effect::Select(Box::new(next), Mandate::Operator));
    true
}

fn containerd(cx: &Cx<'_>, permits: &mut Permits<'_>, effects: &mut Vec<Effect>) -> bool {
    if cx.facts.lacks_plugins {
        effects.push(Effect::AddPlugins);
    }
    let requested = cx
        .facts
        .store
        .rebuild_requested
        .then_some(Mandate::Operator);
    let mandate = requested.or_else(|| {
        let permit = permits.ask(kind::RebuildContainerd, "containerd", rebuild_evidence(cx)?);
        permit.map(Mandate::Gate)
    });
    if let Some(mandate) = mandate {
        effects.extend([
            Effect::ResetRuntime(mandate),
            Effect::Start(Daemon::Containerd),
        ]);
        return false;
    }
    !would_forget(cx.facts) && run(cx, permits, Daemon::Containerd, effects)
}

/// Whether containerd is about to start without its database. It would not know the running containers, and the kubelet would start
/// second copies.
fn would_forget(facts: &Facts) -> bool {
    let starts = !facts.containerd.is_running() || !facts.containerd.is_current();
    starts && !facts.store.has_database && (facts.store.has_content || facts.containers > 0)
}

/// Why containerd's state needs a rebuild.
fn rebuild_evidence(cx: &Cx<'_>) -> Option<&'static str> {
    let facts = cx.facts;
    if !facts.containerd.is_running() && would_forget(facts) {
        return Some("containerd has stopped, and its database is missing");
    }
    // A new containerd that is on trial may be the cause, and so may a drop-in, unless the database is gone.
    let has_suspect = facts.selection.previous.is_some()
        || (facts.extensions.applies_drop_ins() && facts.store.has_database);
    let evidence = if facts.containerd.healthy {
        "files of containerd's state are missing"
    } else {
        "containerd fails, and its log blames its database"
    };
    (cx.history.is_damaged(cx.now_ms) && !has_suspect).then_some(evidence)
}

fn kubelet(cx: &Cx<'_>, permits: &mut Permits<'_>, effects: &mut Vec<Effect>) -> bool {
    let (facts, process) = (cx.facts, &cx.facts.kubelet);
    if facts.kubelet_key_is_damaged {
        let permit = permits.ask(
            kind::RepairKubelet,
            "client certificate",
            "its key is damaged",
        );
        effects.extend(permit.map(Effect::DiscardCredentials));
        return false;
    }
    if process.digest.is_none() || cx.desired.holds_kubelet() {
        return false;
    }
    if facts.lacks_standard_socket {
        effects.push(Effect::LinkSocket);
    }
    if process.has_failed() {
        let blamed = output::blamed_files(&process.output);
        let present = blamed.filter(|file| facts.kubelet_files.contains(file));
        // An operator's new configuration may need new checkpoints, so that removal is part of the rollout.
        if facts.selection.previous.is_some() {
            effects.extend(present.map(|file| Effect::RemoveKubeletFile(file, Mandate::Operator)));
        } else {
            let evidence = "the kubelet has exited, and its log blames the file";
            effects.extend(present.filter_map(|file| permits.remove_kubelet_file(file, evidence)));
        }
    }
    let removal = match facts.serving_certificate {
        ServingCertificate::Current => None,
        // The kubelet restarts anyway, as in an operator's CA rotation.
        _ if !process.is_current() => Some(Effect::RemoveKubeletFile(
            output::SERVING_CERTIFICATE,
            Mandate::Operator,
        )),
        // This kubelet has already asked. Either the signer still used the previous CA, or the cluster has a separate one.
        ServingCertificate::OfPreviousCa if process.age_ms(cx.now_ms) >= RETRY_MS => permits
            .remove_kubelet_file(output::SERVING_CERTIFICATE, "the previous CA has signed it"),
        ServingCertificate::OfPreviousCa | ServingCertificate::Foreign => None,
    };
    if let Some(removal) = removal {
        effects.extend([
            Effect::Stop(Daemon::Kubelet),
            removal,
            Effect::Start(Daemon::Kubelet),
        ]);
        return false;
    }
    run(cx, permits, Daemon::Kubelet, effects) && is_certified(facts)
}

fn is_certified(facts: &Facts) -> bool {
    facts.serving_certificate != ServingCertificate::OfPreviousCa
}

/// Returns whether the process is healthy.
fn run(cx: &Cx<'_>, permits: &mut Permits<'_>, daemon: Daemon, effects: &mut Vec<Effect>) -> bool {
    let process = cx.facts.process(daemon);
    let current = process.fact.as_ref().filter(|_| process.is_current());
    let waits = current.is_some_and(|fact| {
        let resting = |at_ms| cx.now_ms < at_ms + delay_ms(fact.quick_exits, 0);
        fact.running || fact.exit.as_ref().is_some_and(|exit| resting(exit.at_ms))
    });
    if !waits {
        effects.push(Effect::Start(daemon));
    }
    // containerd could not start again without its database.
    if cx.history.process(daemon).is_hung(cx.now_ms) && cx.facts.store.has_database {
        let evidence = "it has failed every health check for at least five minutes";
        let permit = permits.ask(kind::RestartHung, &daemon.to_string(), evidence);
        effects.extend(permit.map(|permit| Effect::StopHung(daemon, permit)));
    }
    process.serves()
}

/// Removes the bundles and partial downloads that the node neither runs, wants nor may return to.
fn prune(cx: &Cx<'_>, active: &NodeConfig, effects: &mut Vec<Effect>) {
    let Some(wanted) = &cx.desired.config else {
        return;
    };
    let kept = [
        Some(active),
        Some(wanted),
        cx.facts.selection.previous.as_ref(),
    ];
    let unused = |name: &&String| {
        let mut configs = kept.iter().flatten();
        !configs.any(|config| name.contains(&config.bundle_digest))
    };
    let names = cx.facts.bundles.keys().filter(unused);
    effects.extend(names.cloned().map(Effect::RemoveBundle));
}
