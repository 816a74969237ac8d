//! A StatefulSet's Pod leaves a lost node, and two copies of it never write at the same time. The fence agents are Debian's, and the
//! BMC simulators really switch the lab's nodes.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use khactl_lab::Power;
use khactl_sys::clock::boottime;
use khactl_tests::{
    Cluster, Fencing, LONG, NodeLoss, Running, SOON, StatefulWriter, built_bundle, repository,
    until,
};
use serde_json::json;

use super::{NODES, khactl, kubectl};

const NODE_ANSWERS: &str = "KHA4620";
const PODS_ARE_STUCK: &str = "KHA4623";
const COMMAND_FAILED: &str = "KHA4624";
const CHECK_FAILED: &str = "KHA4627";
const NEEDS_FENCE: &str = "KHA4633";
const UNFENCED: &str = "KHA4634";

const WRONG_PASSWORD: &str = "password=wrong-password\n";
/// With a stuck BMC, the agent outlasts the spec's timeout.
const ENDLESS_WAIT: &str = "power_timeout=3600\n";
const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn long_the_recipe_switches_only_as_asked_and_reveals_no_password() {
    let script = Command::new(repository().join("tests/bmc/recipe.sh"));
    Running::start("recipe.sh", script).wait(LONG).ok();
}

#[test]
fn long_by_hand_through_restores_and_before_a_removal() {
    let cluster = Cluster::boot_with_nodes("fencehand", 1, 2, &built_bundle());
    cluster.form_from(&(cluster.spec().yaml() + &cluster.node_sections("controlPlane: none")));
    cluster.join_nodes();
    cluster.await_nodes(&NODES);
    let writer = StatefulWriter::deploy(&cluster).unwrap();
    a_node_that_answers_is_not_fenced(&cluster, &writer).unwrap();
    a_dead_node_is_fenced_and_an_older_backup_restored(&cluster, &writer).unwrap();
    a_false_word_makes_two_writers(&cluster, &writer).unwrap();
    a_forced_removal_replaces_no_stateful_pod(&cluster, &writer).unwrap();

    let fencing = Fencing::start(&cluster).unwrap();
    cluster.apply_with(&with_fencing(&cluster));
    a_failing_command_changes_nothing(&cluster, &fencing, &writer).unwrap();
    remove_fences_first(&cluster, &fencing, &writer).unwrap();
}

#[test]
fn long_automatically_also_if_the_command_hangs_and_the_leader_changes() {
    let cluster = Cluster::boot_with_nodes("fenceauto", 3, 2, &built_bundle());
    let fencing = Fencing::start(&cluster).unwrap();
    cluster.form_from(&(cluster.spec().yaml() + &with_fencing(&cluster)));
    cluster.join_nodes();
    cluster.await_nodes(&NODES);
    let writer = StatefulWriter::deploy(&cluster).unwrap();
    the_check_switches_nothing(&cluster, &fencing).unwrap();
    for loss in NodeLoss::ALL {
        fencing.survive(&writer, loss).unwrap();
    }
    a_hanging_command_ends_with_its_timeout_or_its_leader(&cluster, &fencing, &writer).unwrap();
    no_password_has_leaked(&cluster, &fencing);
}

fn with_fencing(cluster: &Cluster) -> String {
    cluster.node_sections(&format!("controlPlane: none, {}", Fencing::field(TIMEOUT)))
}

fn fence_command(node: &str) -> String {
    format!("node fence {node} --powered-off --yes")
}

/// Fails unless the API still has this Pod, and the node is on and not fenced.
fn check_unfenced(cluster: &Cluster, node: &str, pod_uid: &str) -> Result<()> {
    let found = kubectl(cluster, "get pod db-0 -o=jsonpath={.metadata.uid}");
    ensure!(found == pod_uid, "db-0 was replaced");
    let taints = kubectl(
        cluster,
        &format!("get node {node} -o=jsonpath={{.spec.taints}}"),
    );
    ensure!(!taints.contains("out-of-service"), "{node} has {taints}");
    ensure!(cluster.host(node).power() != Power::Off, "{node} is off");
    Ok(())
}

fn a_node_that_answers_is_not_fenced(cluster: &Cluster, writer: &StatefulWriter<'_>) -> Result<()> {
    let running = writer.await_write()?;
    let command = fence_command(&running.node);
    khactl(cluster, &command).refused_with(NODE_ANSWERS);
    // Only its kernel answers now.
    cluster.lab().pause(&running.node)?;
    khactl(cluster, &command).refused_with(NODE_ANSWERS);
    cluster.lab().resume(&running.node)?;
    ensure!(writer.await_write()? == running, "db-0 was restarted");
    cluster.step("a running node and a hung one were not fenced");
    check_unfenced(cluster, &running.node, &running.pod_uid)
}

/// The backup has the Pod on its first node. It is restored while that node is off, and again after it has returned.
fn a_dead_node_is_fenced_and_an_older_backup_restored(
    cluster: &Cluster,
    writer: &StatefulWriter<'_>,
) -> Result<()> {
    create_pod_with_movable_volume(cluster);
    let scratch = tempfile::tempdir()?;
    let archive = scratch.path().join("archive").display().to_string();
    khactl(
        cluster,
        &format!("backup create --unencrypted --out {archive}"),
    )
    .ok();
    let first = writer.await_write()?;
    NodeLoss::PowerCut.inflict(cluster, &first.node)?;
    let stuck = cluster.await_problem(PODS_ARE_STUCK);
    let command = format!("khactl node fence {} --powered-off", first.node);
    ensure!(
        stuck.text.contains("db-0") && stuck.advice.contains(&command),
        "{stuck:?}"
    );
    let began = boottime();
    khactl(cluster, &fence_command(&first.node)).ok();
    let second = writer.await_replacement(&first)?;
    let took = boottime().saturating_sub(began);
    cluster.step(&format!(
        "db-0 writes on {} {took:.1?} after the command",
        second.node
    ));
    cluster.await_no_problem(PODS_ARE_STUCK);

    let prompt = khactl(cluster, &format!("backup restore {archive}"));
    ensure!(
        prompt.stdout.contains("successor first: default/shop"),
        "{prompt}"
    );
    let restore = format!("backup restore {archive} --yes");
    khactl(cluster, &restore).ok();
    cluster.step("the backup is restored while the node is off");
    let third = writer.await_replacement(&second)?;
    writer.boot_fenced_node(&first)?;

    khactl(cluster, &restore).ok();
    cluster.step("the backup is restored after the node's return");
    let fourth = writer.await_replacement(&third)?;
    cluster.await_nodes(&NODES);
    cluster.step(&format!("db-0 writes on {}", fourth.node));
    writer.await_write()?;
    writer.check()
}

/// The Pod stays Pending, because its claim does not exist.
fn create_pod_with_movable_volume(cluster: &Cluster) {
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "shop"},
        "spec": {
            "capacity": {"storage": "1Mi"}, "accessModes": ["ReadWriteOnce"],
            "csi": {"driver": "example.org", "volumeHandle": "shop"},
            "claimRef": {"namespace": "default", "name": "shop"},
        },
    }));
    cluster.create(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "shop"},
        "spec": {
            "containers": [{"name": "shop", "image": "shop"}],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "shop"}}],
        },
    }));
}

fn a_forced_removal_replaces_no_stateful_pod(
    cluster: &Cluster,
    writer: &StatefulWriter<'_>,
) -> Result<()> {
    let old = writer.await_write()?;
    let node = old.node.as_str();
    let remove = |flags: &str| khactl(cluster, &format!("remove {node} --yes {flags}"));
    remove("--powered-off").refused_with(NODE_ANSWERS);
    NodeLoss::Partition.inflict(cluster, node)?;
    cluster.await_node(node, "is silent", |found| found.state == "silent");
    let refusal = remove("--timeout=1m").refused_with(NEEDS_FENCE);
    ensure!(refusal.wrong.contains("default/db-0"), "{refusal:?}");
    check_unfenced(cluster, node, &old.pod_uid)?;

    remove("--force").ok();
    cluster.await_problem_about(UNFENCED, "default/db-0");
    let policy = cluster.object(&["validatingadmissionpolicy", super::identity::POLICY]);
    ensure!(policy["spec"]["variables"][3].to_string().contains(node));
    cluster.await_object("db-0 is never evicted", &["pod", "db-0"], |pod| {
        !pod["spec"]["tolerations"].to_string().contains("Seconds")
    });
    let left = format!("get pods -A -l k8s-app=kube-dns --field-selector=spec.nodeName={node}");
    until("the other Pods are deleted", SOON, || {
        kubectl(cluster, &left).is_empty().then_some(())
    });
    kubectl(cluster, &format!("get node {node}"));
    ensure!(writer.await_write()? == old, "db-0 was replaced");
    cluster.step(&format!("{node} is removed, and keeps db-0"));

    cluster.khactl(node, &["reset", "--yes", "--force"]).ok();
    cluster.lab().heal(node)?;
    let token = cluster.token("cp1", &["--role", "node"]);
    cluster.join(node, "cp1", &token).refused_with(UNFENCED);
    remove("--powered-off").ok();
    cluster.await_no_problem(UNFENCED);
    writer.await_replacement(&old)?;
    cluster.join(node, "cp1", &token).ok();
    cluster.await_nodes(&NODES);
    writer.check()
}

/// The negative control: the shared file shows the one case that khactl cannot prevent.
fn a_false_word_makes_two_writers(cluster: &Cluster, writer: &StatefulWriter<'_>) -> Result<()> {
    let old = writer.await_write()?;
    NodeLoss::Partition.inflict(cluster, &old.node)?;
    khactl(cluster, &fence_command(&old.node)).ok();
    let overlap = until("the file shows two writers", SOON, || writer.check().err());
    ensure!(overlap.to_string().contains(&old.pod_uid), "{overlap}");
    cluster.step(&format!("after a false --powered-off: {overlap}"));
    cluster.lab().kill(&old.node)?;
    writer.clear()?;
    writer.boot_fenced_node(&old)
}

fn a_failing_command_changes_nothing(
    cluster: &Cluster,
    fencing: &Fencing<'_>,
    writer: &StatefulWriter<'_>,
) -> Result<()> {
    fencing.configure(WRONG_PASSWORD)?;
    let running = writer.await_write()?;
    NodeLoss::Partition.inflict(cluster, &running.node)?;
    cluster.await_problem(COMMAND_FAILED);
    check_unfenced(cluster, &running.node, &running.pod_uid)?;
    cluster.lab().heal(&running.node)?;
    cluster.await_nodes(&NODES);
    cluster.await_no_problem(COMMAND_FAILED);
    ensure!(writer.await_write()? == running, "db-0 was restarted");
    cluster.step("a failing command has changed nothing");
    fencing.configure("")
}

/// `remove` begins long before the automatic fence is due.
fn remove_fences_first(
    cluster: &Cluster,
    fencing: &Fencing<'_>,
    writer: &StatefulWriter<'_>,
) -> Result<()> {
    let old = writer.await_write()?;
    NodeLoss::Partition.inflict(cluster, &old.node)?;
    cluster.await_node(&old.node, "is silent", |found| found.state == "silent");
    check_unfenced(cluster, &old.node, &old.pod_uid)?;
    let removal = khactl(cluster, &format!("remove {} --yes", old.node));
    ensure!(
        removal.is_ok() && !removal.to_string().contains("twice"),
        "{removal}"
    );
    fencing.check_switched_off(&old.node)?;
    let new = writer.await_replacement(&old)?;
    until("the leader has deleted the Node", SOON, || {
        (kubectl(cluster, "get nodes -o name") == format!("node/{}", new.node)).then_some(())
    });
    cluster.step(&format!("{} was fenced and removed", old.node));
    writer.check()
}

fn the_check_switches_nothing(cluster: &Cluster, fencing: &Fencing<'_>) -> Result<()> {
    khactl(cluster, "node check-fencing").ok();
    cluster.sh(
        "cp3",
        "echo password=wrong-password >>/etc/khactl/fencing/n2.conf",
    );
    let failed = khactl(cluster, "node check-fencing");
    failed.refused_with(CHECK_FAILED);
    let printed = failed.to_string();
    ensure!(
        printed.contains("on cp3")
            && printed.contains("cannot read the power state of n2")
            && !printed.contains("on cp2"),
        "{failed}"
    );
    khactl(cluster, "node check-fencing n1").ok();
    fencing.configure("")?;
    for node in NODES {
        let requests = fencing.bmc(node).requests()?;
        ensure!(requests.is_empty(), "the BMC of {node} got {requests:?}");
    }
    cluster.step("the check has found one member's wrong password");
    Ok(())
}

/// The PIDs of the fence agents that run on a member.
fn agents_on(cluster: &Cluster, host: &str) -> Vec<u32> {
    let processes = cluster.host(host).processes().into_iter();
    let is_agent = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.contains("/fence_"))
    };
    processes
        .map(|process| process.pid)
        .filter(is_agent)
        .collect()
}

fn a_hanging_command_ends_with_its_timeout_or_its_leader(
    cluster: &Cluster,
    fencing: &Fencing<'_>,
    writer: &StatefulWriter<'_>,
) -> Result<()> {
    let old = writer.await_write()?;
    let bmc = fencing.bmc(&old.node);
    let earlier = bmc.requests()?.len();
    let await_attempt = |number: usize| {
        until(&format!("the BMC has request {number}"), SOON, || {
            (bmc.requests().ok()?.len() >= earlier + number).then_some(())
        });
        let leader = cluster.leader();
        let agents = agents_on(cluster, &leader);
        assert!(!agents.is_empty(), "{leader} runs no fence agent");
        (leader, agents)
    };
    let await_exit = |host: &str, agents: &[u32], within: Duration| {
        until("the fence agent is killed", within, || {
            let running = agents_on(cluster, host);
            agents
                .iter()
                .all(|pid| !running.contains(pid))
                .then_some(())
        });
    };
    fencing.configure(ENDLESS_WAIT)?;
    bmc.set_stuck(true)?;
    NodeLoss::Partition.inflict(cluster, &old.node)?;
    let (leader, agents) = await_attempt(1);
    cluster.await_problem(COMMAND_FAILED);
    await_exit(&leader, &agents, SOON);
    check_unfenced(cluster, &old.node, &old.pod_uid)?;
    cluster.step("a hanging command was killed, and has changed nothing");

    let (leader, agents) = await_attempt(2);
    let successor = if leader == "cp2" { "cp3" } else { "cp2" };
    khactl(cluster, &format!("leader transfer {successor}")).ok();
    await_exit(&leader, &agents, TIMEOUT / 2);
    bmc.set_stuck(false)?;
    let began = boottime();
    writer.await_replacement(&old)?;
    let took = boottime().saturating_sub(began);
    cluster.step(&format!(
        "db-0 has moved {took:.1?} after {successor} became the leader"
    ));
    fencing.check_switched_off(&old.node)?;
    writer.boot_fenced_node(&old)
}

fn no_password_has_leaked(cluster: &Cluster, fencing: &Fencing<'_>) {
    let script = "cd $(mktemp -d -p /run/khactl); khactl support-bundle --out bundle.tar.gz >&2; tar -xzOf bundle.tar.gz";
    let mut texts = vec![cluster.sh("cp1", script)];
    assert!(texts[0].contains("node-fenced"), "the bundle has no events");
    for member in cluster.names() {
        texts.push(cluster.sh(&member, "cat /var/log/khactl/khad.log"));
    }
    for node in NODES {
        let secret = fencing.bmc(node).secret();
        assert!(texts.iter().all(|text| !text.contains(secret)), "{node}");
    }
}
