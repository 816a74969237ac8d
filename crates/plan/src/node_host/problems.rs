//! The faults that khanode has not repaired. The leader fills in the host.

use khactl_errors::codes;
use khactl_model::automation::Refusal;
use khactl_model::facts::Problem;

use super::history::KEEPS_EXITING;
use super::output::SandboxFault;
use super::{Cx, Daemon, START_TIMEOUT_MS, extensions, images, rebuild_evidence, would_forget};

const REBUILD: &str = "check the node's disk, and run `touch /var/lib/khactl-node/rebuild-containerd` there; that restarts its Pods and deletes the images that it has pulled";

pub(super) fn problem(code: &str, subject: &str, text: impl Into<String>, advice: &str) -> Problem {
    Problem {
        code: code.to_owned(),
        host: String::new(),
        subject: subject.to_owned(),
        text: text.into(),
        advice: advice.to_owned(),
    }
}

pub(super) fn all(cx: &Cx<'_>, rebuild_refusal: Option<Refusal>) -> Vec<Problem> {
    let import = cx.history.imports.error.as_ref();
    let found = [
        bundle(cx),
        damage(cx, rebuild_refusal),
        // The kubelet cannot run without containerd.
        down(cx, Daemon::Containerd).or_else(|| down(cx, Daemon::Kubelet)),
        rejection(cx),
        import.filter(|_| images::is_pending(cx)).cloned(),
        sandboxes(cx),
        host_ports(cx),
    ];
    let found = found.into_iter().flatten();
    found.chain(extensions::problems(cx)).collect()
}

fn bundle(cx: &Cx<'_>) -> Option<Problem> {
    let config = cx.facts.selection.config.as_ref()?;
    cx.facts.fetched(config).is_none().then(|| {
        problem(
            codes::NODE_HOST_ACTION_FAILED,
            "runtime",
            "files of the node bundle are missing or were damaged",
            "khanode fetches them again from the leader; see `journalctl -u khanode` on the node",
        )
    })
}

fn damage(cx: &Cx<'_>, refusal: Option<Refusal>) -> Option<Problem> {
    let (damaged, lost) = (cx.history.is_damaged(cx.now_ms), would_forget(cx.facts));
    let text = if cx.facts.store.rebuild_requested || !(damaged || lost) {
        return None;
    } else if !cx.desired.automatic_repair {
        "containerd's state is lost or damaged; an automatic rebuild needs spec.repair.automatic"
    } else if refusal == Some(Refusal::Limit) {
        "containerd's state is damaged again, although khanode has rebuilt it three times within an hour"
    } else if refusal == Some(Refusal::Paused) {
        "containerd's state is lost or damaged, and the automation is paused"
    } else if lost && rebuild_evidence(cx).is_none() {
        "containerd's database is lost"
    } else {
        return None;
    };
    Some(problem(codes::NODE_HOST_STATE_DAMAGED, "", text, REBUILD))
}

pub(super) fn unimported_images(cx: &Cx<'_>) -> Option<Problem> {
    cx.facts.store.has_unimported_images.then(|| problem(
        codes::NODE_HOST_IMAGES_NOT_RESTORED,
        "",
        "after containerd's rebuild, some images that were imported by hand could not be imported again",
        "each directory in /var/lib/khactl-node/containerd/khactl-unimported names one in its index.json. Import it from its source \
         and delete the directory, or move that to ../khactl-saved for another attempt",
    ))
}

fn down(cx: &Cx<'_>, daemon: Daemon) -> Option<Problem> {
    let process = cx.facts.process(daemon);
    let fact = process.fact.as_ref().filter(|_| !process.healthy)?;
    let mut advice = format!("run `khactl logs {daemon}` on the node");
    let cause = if fact.quick_exits >= KEEPS_EXITING {
        format!("it keeps exiting ({})", fact.unexpected_exits.last)
    } else if fact.running && process.is_current() && process.age_ms(cx.now_ms) > START_TIMEOUT_MS {
        advice = format!("{advice}, and then `khactl restart {daemon}`");
        "it fails its health check".to_owned()
    } else {
        return None;
    };
    let text = format!("run {daemon}: {cause}");
    Some(problem(
        codes::NODE_HOST_PROCESS_DOWN,
        "runtime",
        text,
        &advice,
    ))
}

fn rejection(cx: &Cx<'_>) -> Option<Problem> {
    let rejection = cx.facts.selection.rejection.as_ref()?;
    let process = &rejection.process;
    let cause = rejection.flag.as_ref().map_or_else(String::new, |flag| {
        format!(": it does not accept the flag {flag}, or its value")
    });
    Some(problem(
        codes::NODE_HOST_CONFIG_REJECTED,
        "",
        format!(
            "{process} failed with the new bundle or kubelet configuration, so the node has returned to the previous one{cause}"
        ),
        &format!("run `khactl logs {process}` on the node, and correct the spec"),
    ))
}

fn sandboxes(cx: &Cx<'_>) -> Option<Problem> {
    let (cause, advice) = match cx.history.sandbox_fault()? {
        SandboxFault::Host => (
            "the host's disk is full or faulty, or memory or file descriptors have run out",
            "check `df`, `free` and `dmesg` on the node",
        ),
        SandboxFault::Image => (
            "containerd cannot get the sandbox image",
            "make its registry reachable, set spec.nodes.proxy or spec.nodes.registries, or add the image to the node bundle",
        ),
        SandboxFault::Network => (
            "a CNI plug-in fails",
            "run `khactl logs containerd` on the node",
        ),
        SandboxFault::State => ("containerd cannot use its stored images", REBUILD),
        SandboxFault::Other => (
            "the container runtime fails",
            "on the node, run `khactl logs containerd`, and then `khactl restart containerd`",
        ),
    };
    let text = format!("Pod sandboxes cannot start: {cause}");
    Some(problem(codes::NODE_HOST_SANDBOXES_FAIL, "", text, advice))
}

fn host_ports(cx: &Cx<'_>) -> Option<Problem> {
    let attempt = &cx.history.ports;
    attempt.at_ms?;
    let cause = attempt
        .error
        .as_ref()
        .map_or("portmap has not restored them", |error| &error.text);
    Some(problem(
        codes::NODE_HOST_PORTS_UNMAPPED,
        "",
        format!("the packet filter lacks the rules of Pods' host ports: {cause}"),
        "check that `iptables -t nat -S` works on the node, or delete the Pods that have a hostPort",
    ))
}
