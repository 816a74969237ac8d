//! Installation from scratch: the package, the playbooks and the quick start, on hosts with a real systemd and sshd.

mod backup;
mod import;
mod inventories;
mod managed_nodes;
mod nodes;
mod quick_start;
mod recap;
mod rpm;
mod tarball;
mod traces;
mod upgrade;
mod writer;

use std::fs;
use std::path::Path;

use khactl_lab::measure::Measurement;
use khactl_tests::{
    Hosts, LONG, Outcome, Packages, SOON, Version, binaries_dir, repository, soak, until,
};
use serde_json::{Value, json};

use inventories::but;
use recap::{changed_nothing, shows_a_token};
use traces::Traces;

const CURRENT: &str = env!("CARGO_PKG_VERSION");
const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];
/// Where the playbook installs the bundle.
const BUNDLE: &str = "/var/lib/khactl/bundles/v1.34.3";
/// Where clients find the API.
const VIP: &str = "10.77.0.100:6443";
/// Outlives each khavip.
const KHAVIP_LOG: &str = "/var/log/khactl/khavip.log";
/// The first task that changes a host. The run holds the cluster's lock by then.
const INSTALLING: &str = "Configure the agent's identity";
/// The task that bootstraps the first host, during which a run is killed.
const BOOTSTRAPPING: &str = "Bootstrap the cluster, or resume the bootstrap";
/// The task that joins the other hosts, during which another run is killed.
const JOINING: &str = ": Join]";
/// Fails if a man page or a shell completion is missing or unreadable.
const PAGES_AND_COMPLETIONS: &str = "set -e; cd /usr/share; \
    for page in man1/khactl.1 man1/khactl-init.1 man8/khad.8 man8/khavip.8; do zcat man/$page.gz | grep -q '^.TH'; done; \
    bash -n bash-completion/completions/khactl; \
    test -s zsh/vendor-completions/_khactl; test -s fish/vendor_completions.d/khactl.fish";
/// What a token looks like, to `grep -E`.
const TOKEN: &str = "[0-9a-f]{32}[.][0-9a-f]{64}";

#[test]
fn playbooks_make_keep_change_and_end_a_cluster() {
    let hosts = Hosts::up("e2erollout", HOSTS.len());
    let Packages {
        deb: first,
        tarball,
        ..
    } = Packages::build(hosts.scratch(), Version::V0_7);
    let next = Packages::build(hosts.scratch(), Version::Current).deb;
    let (file, digest) = hosts.bundle_file();
    let vars = json!({
        "khactl_package": first,
        "khactl_bundle": BUNDLE,
        "khactl_bundle_source": file,
        "khactl_bundle_digest": digest,
    });
    let inventory = hosts.inventory(&HOSTS, &vars);
    let newer_vars = but(&vars, &json!({ "khactl_package": next }));
    let newer = hosts.inventory(&HOSTS, &newer_vars);

    inventories::that_cannot_work_change_nothing(&hosts, &vars);
    a_failed_preflight_prevents_the_bootstrap(&hosts, &inventory);
    let idle = a_run_is_killed_during_the_bootstrap(&hosts, &inventory);
    other_runs_are_refused_while_it_is_repeated(&hosts, &inventory);
    hosts.await_ready("cp1", HOSTS.len());
    controllers_act_within_what_the_unit_allows(&hosts);
    upgrade::is_left_to_its_own_playbook(&hosts, &newer);
    let checked = hosts.playbook("site", &inventory, &["--check"]).ok();
    assert!(
        changed_nothing(&checked),
        "a check of what is there would change it: {checked}"
    );
    every_host_has_the_bundle(&hosts, &digest);
    no_host_wrote_a_token_down(&hosts);
    the_units_are_hardened_as_documented(&hosts);
    the_agent_notifies_the_watchdog(&hosts);
    hosts.sh("cp1", PAGES_AND_COMPLETIONS).ok();
    tarball::is_refused_beside_the_package(&hosts, &tarball);
    the_package_is_removed_and_installed_again(&hosts, &first);

    agents_are_restarted_and_no_client_notices(&hosts);
    upgrade::waits_for_a_healthy_cluster(&hosts, &inventory, &newer);
    upgrade::loses_no_write(&hosts, &newer);
    upgrade::can_be_rolled_back(&hosts, &inventory, &newer);
    upgrade::cannot_be_rolled_back_after_the_feature_level_is_raised(&hosts, &inventory);
    a_host_is_rebooted(&hosts);
    a_host_loses_its_power(&hosts, "cp1");
    if soak() {
        hosts.script("start", &["cp1"]).ok();
        hosts.await_ready("cp1", HOSTS.len());
        a_host_loses_its_power(&hosts, "cp1");
    }
    a_dead_host_is_replaced(&hosts, &inventory, &newer, "cp1");
    a_host_is_removed_and_rejoins(&hosts, &newer, &idle);

    let refused = hosts.playbook("reset", &newer, &[]);
    assert!(
        refused.stdout.contains("khactl_really=rollout"),
        "{refused}"
    );
    let really = ["-e", "khactl_really=rollout khactl_delete_backups=true"];
    // cp4 does not exist, so the other hosts must not be reset.
    let unreached = hosts.inventory(&["cp1", "cp2", "cp4"], &newer_vars);
    let refused = hosts.playbook("reset", &unreached, &really);
    assert!(
        refused.stdout.contains("[cp4]: UNREACHABLE!") && hosts.status("cp1").is_some(),
        "{refused}"
    );
    hosts.playbook("reset", &newer, &really).ok();
    for host in HOSTS {
        idle.await_again(&hosts, host, "the reset");
        let left = "ls -d /run/khactl-turn* /opt/khactl/release 2>/dev/null || true";
        assert_eq!(hosts.sh(host, left).ok(), "", "left on {host}");
    }
    // Simulate a host on which the package was installed without a playbook.
    hosts.sh("cp1", "rm /etc/khactl/cluster.yaml").ok();
    hosts.playbook("site", &newer, &["--check"]).ok();
    a_purged_package_says_what_it_left(&hosts);
    let again = hosts.playbook("reset", &newer, &really).ok();
    assert!(changed_nothing(&again), "nothing was there: {again}");
}

/// One failing host is enough. The cause is reported, and the next run continues from there.
fn a_failed_preflight_prevents_the_bootstrap(hosts: &Hosts, inventory: &Path) {
    const HOST: &str = "cp2";
    let taker = "systemd-run --collect --unit=taker python3 -m http.server 2379";
    hosts.sh(HOST, taker).ok();
    let refused = hosts.playbook("site", inventory, &[]);
    for message in [
        "cp2 failed the preflight checks",
        "port 2379 is needed for etcd",
    ] {
        assert!(refused.stdout.contains(message), "{message}: {refused}");
    }
    assert!(
        !refused.is_ok() && !refused.stdout.contains(BOOTSTRAPPING),
        "{refused}"
    );
    hosts.sh(HOST, "systemctl stop taker").ok();
}

/// Returns a snapshot of a host with an idle agent: by then the package is installed everywhere, and the others have not joined.
fn a_run_is_killed_during_the_bootstrap(hosts: &Hosts, inventory: &Path) -> Traces {
    let run = hosts.start_playbook("admin", "site", inventory, &[]);
    assert!(run.shows(LONG, |line| line.contains(BOOTSTRAPPING)));
    hosts.step("killing the run while the first host bootstraps");
    let printed = run.lines().join("\n");
    run.kill();
    // The preflight results are printed before the bootstrap.
    assert!(printed.contains("ok      ports: "), "{printed}");
    assert!(
        printed.contains("pending bundle: ") && !printed.contains("BLOCKS"),
        "{printed}"
    );
    Traces::of(hosts, "cp2")
}

/// The same user resumes the killed run. Concurrent runs, by another user or the same one, are refused with the lock's holder.
fn other_runs_are_refused_while_it_is_repeated(hosts: &Hosts, inventory: &Path) {
    // Use the verbosity of a debugging session, which must not reveal tokens.
    let run = hosts.start_playbook("admin", "site", inventory, &["-vvv"]);
    assert!(run.shows(LONG, |line| line.contains(INSTALLING)));
    let others =
        ["mallory", "admin"].map(|user| hosts.start_playbook(user, "site", inventory, &[]));
    for other in others {
        let other = other.wait(LONG);
        assert!(!other.is_ok(), "{other}");
        assert!(
            other.stdout.contains("admin@") && other.stdout.contains("holds this cluster's lock"),
            "{other}"
        );
        assert!(
            !other.stdout.contains(INSTALLING),
            "it went on all the same: {other}"
        );
    }
    hosts.step("the two other runs were refused");

    assert!(run.shows(LONG * 2, |line| line.contains(JOINING)));
    hosts.step("killing the repeated run while the others join");
    let killed = run.lines().join("\n");
    run.kill();
    // The agents continue joining meanwhile, and may finish before this run reaches that task.
    let again = hosts.start_playbook("admin", "site", inventory, &["-vvv"]);
    let again = again.wait(LONG * 2).ok();
    hosts.step("the third run has ended");
    for printed in [killed, again] {
        assert!(!shows_a_token(&printed), "Ansible shows a token");
    }
}

/// Ansible copied the bundle to one host; the others fetched it from there.
fn every_host_has_the_bundle(hosts: &Hosts, digest: &str) {
    for host in HOSTS {
        let listed = hosts.sh(host, "khactl -o json bundle list").ok();
        let listed: Value = serde_json::from_str(&listed).expect("bundles, as JSON");
        assert_eq!(listed[0]["path"], BUNDLE, "on {host}: {listed}");
        assert_eq!(listed[0]["digest"], digest, "on {host}: {listed}");
        let brought = hosts.sh(host, "ls /opt/khactl/release").ok();
        assert!(!brought.contains(".tar.gz"), "on {host}: {brought}");
    }
}

fn no_host_wrote_a_token_down(hosts: &Hosts) {
    for host in HOSTS {
        let found = hosts
            .sh(
                host,
                &format!("journalctl --no-pager -o cat | grep -E '{TOKEN}' || true"),
            )
            .ok();
        assert_eq!(found, "", "a token is in the journal of {host}");
    }
}

/// Compares systemd's exposure score, from 0 (hardened) to 10 (exposed), with the documentation.
fn the_units_are_hardened_as_documented(hosts: &Hosts) {
    let page =
        fs::read_to_string(repository().join("docs/getting-started/install.md")).expect("the page");
    for unit in ["khad", "khactl-shutdown"] {
        let begins = format!("`systemd-analyze security {unit}.service` gives it ");
        let (_, rest) = page.split_once(&begins).expect("the page names it");
        let named = rest.split_whitespace().next().unwrap_or_default();
        let named = named.trim_end_matches('.');
        let score = format!("systemd-analyze security --no-pager {unit}.service | tail -n 1");
        let score = hosts.sh("cp1", &score).ok();
        assert!(score.contains(&format!(": {named} ")), "{named}: {score}");
    }
}

/// systemd restarts a hung agent only if the watchdog is enabled and notified.
fn the_agent_notifies_the_watchdog(hosts: &Hosts) {
    let notified_at = || {
        let shown = "systemctl show khad.service --property WatchdogTimestampMonotonic --value";
        hosts.sh("cp1", shown).ok()
    };
    let before = notified_at();
    until("khad tells systemd that it lives", SOON, || {
        (notified_at() != before).then_some(())
    });
}

/// The components keep running without the package. The reinstalled agent adopts them all, including khavip, whose binary is unchanged.
fn the_package_is_removed_and_installed_again(hosts: &Hosts, package: &Path) {
    const HOST: &str = "cp3";
    let pid = |binary: &str| hosts.pid(HOST, binary);
    let components = ["etcd", "kube-apiserver", "kube-scheduler", "khavip"];
    let before = components.map(pid);
    let message = hosts.sh(HOST, "dpkg --remove khactl 2>&1").ok();
    assert!(message.contains("remains a cluster member"), "{message}");
    assert!(!hosts.sh(HOST, "pgrep -x khad").is_ok(), "khad runs on");
    assert_eq!(components.map(pid), before, "a component ended");
    api_answers_at_the_vip(hosts, "cp1");
    hosts.step("the package is removed from a member");

    hosts.bring(HOST, package, "khactl.deb");
    hosts.sh(HOST, "dpkg --install khactl.deb").ok();
    assert!(!pid("khad").is_empty());
    hosts.await_ready("cp1", HOSTS.len());
    assert_eq!(components.map(pid), before, "a component ended");
}

/// Restarts khad as an upgrade does. The VIP stays in place and accepts every connection.
fn agents_are_restarted_and_no_client_notices(hosts: &Hosts) {
    const RESTARTED: &str = "systemctl restart khad";
    // An upgrade that brings the same khavip.
    const REPLACED: &str = "dpkg --install /opt/khactl/release/*.deb";
    let mut probe = hosts.beside(binaries_dir().join("khactl"));
    probe.args(["lab", "probe", "--every-ms", "5", "--target", VIP]);
    let probe = Measurement::start(probe).expect("a probe of the VIP");
    for (host, how) in HOSTS
        .into_iter()
        .flat_map(|host| [(host, RESTARTED), (host, REPLACED)])
    {
        let before = hosts.pid(host, "khad");
        hosts.sh(host, how).ok();
        assert_ne!(hosts.pid(host, "khad"), before, "khad of {host}");
        hosts.await_ready(host, HOSTS.len());
    }
    let samples = probe.stop().expect("the probe's samples");
    let failed: Vec<_> = samples.iter().filter(|sample| !sample.ok).collect();
    hosts.step(&format!("{} connections to the VIP", samples.len()));
    assert!(
        samples.len() > HOSTS.len() && failed.is_empty(),
        "{} of {} failed: {:?}",
        failed.len(),
        samples.len(),
        failed.first()
    );
}

/// During shutdown the host hands the VIP over and stops its components gracefully. Only the logs can show that, because another host
/// would take the VIP a moment later anyway. The host returns by itself.
fn a_host_is_rebooted(hosts: &Hosts) {
    const HOST: &str = "cp2";
    hosts.await_ready("cp1", HOSTS.len());
    hosts.sh("cp1", &format!("khactl vip transfer {HOST}")).ok();
    assert!(has_vip(hosts, HOST), "{HOST} does not hold the VIP");
    let mark = format!(
        "touch /run/khactl-test-boot; tr -d '\\n-' < /proc/sys/kernel/random/boot_id; date +' %s'; wc -l < {KHAVIP_LOG}"
    );
    let mark = hosts.sh(HOST, &mark).ok();
    let mark: Vec<&str> = mark.split_whitespace().collect();
    let [boot, began_s, logged] = mark[..] else {
        panic!("no boot, time and number of lines: {mark:?}");
    };
    let is_back = || hosts.sh(HOST, "test ! -e /run/khactl-test-boot").is_ok();

    hosts.sh(HOST, "systemctl reboot");
    let next = until("another host has the VIP", SOON, || {
        HOSTS
            .into_iter()
            .find(|host| *host != HOST && has_vip(hosts, host))
    });
    assert!(!is_back(), "{HOST} was back before {next} had the VIP");
    until(&format!("{HOST} has begun anew"), LONG, || {
        is_back().then_some(())
    });
    hosts.await_ready(HOST, HOSTS.len());

    let journal = format!(
        "journalctl --no-pager -o cat -b {boot} --since=@{began_s} -u khactl-shutdown.service -u khad.service"
    );
    let journal = hosts.sh(HOST, &journal).ok();
    for message in [
        "this host handed over the VIP",
        "this host is shutting down; stopping its components",
    ] {
        assert!(journal.contains(message), "{message:?} is not in {journal}");
    }
    let own = hosts.sh(HOST, "khactl logs khad --since 1h").ok();
    assert!(own.contains("khactl_agent"), "{own}");
    for warned in [
        "the VIP handover failed",
        "some components did not stop gracefully",
    ] {
        assert!(!journal.contains(warned), "{journal}");
    }
    let khavip = khavip_log_since(hosts, HOST, logged);
    let (before_its_end, _) = khavip
        .split_once("shutting down: handing over the VIP")
        .expect("khavip was not told to end");
    assert!(
        before_its_end.contains("no longer holding the VIP")
            && !khavip.contains("the VIP is still configured"),
        "{khavip}"
    );
    hosts.step(&format!(
        "{HOST} handed the VIP over to {next}, and is back"
    ));
}

/// khavip's log on a host after the first `logged` lines, as printed by `wc -l`.
#[track_caller]
fn khavip_log_since(hosts: &Hosts, host: &str, logged: &str) -> String {
    let since = logged.trim().parse::<usize>().map_or(1, |lines| lines + 1);
    let tail = format!("tail -n +{since} {KHAVIP_LOG}");
    hosts.sh(host, &tail).ok()
}

/// Whether the VIP is on that host's interface.
fn has_vip(hosts: &Hosts, host: &str) -> bool {
    let listed = hosts.sh(host, "ip -o addr show to 10.77.0.100");
    !listed.stdout.trim().is_empty()
}

fn a_host_loses_its_power(hosts: &Hosts, lost: &str) {
    hosts.script("kill", &[lost]).ok();
    await_silence(hosts, lost);
    hosts.step(&format!("{lost} is without power"));
    api_answers_at_the_vip(hosts, "cp2");
}

/// Waits until the status shows that host as silent.
#[track_caller]
fn await_silence(hosts: &Hosts, of: &str) {
    until(&format!("the status calls {of} silent"), SOON, || {
        let status = hosts.status("cp2")?;
        let all = status["hosts"].as_array()?;
        let found = all.iter().find(|host| host["name"] == of)?;
        (found["state"] == "silent").then_some(())
    });
}

/// The dead host is removed, and a machine with a new disk takes its name and address. It joins with the members' version.
fn a_dead_host_is_replaced(hosts: &Hosts, older: &Path, inventory: &Path, dead: &str) {
    let leaving = format!("khactl_leaving={dead}");
    let remove = || hosts.playbook("remove_host", inventory, &["-e", &leaving]);
    remove().ok();
    hosts.await_ready("cp2", HOSTS.len() - 1);
    hosts.script("wipe", &[dead]).ok();
    hosts.script("start", &[dead]).ok();
    let again = remove().ok();
    assert!(changed_nothing(&again), "it has no khactl: {again}");
    upgrade::leaves_a_host_aside_that_is_no_member(hosts, inventory, dead);
    let refused = hosts.playbook("add_host", older, &[]);
    assert!(
        refused
            .stdout
            .contains(&format!("the members run {CURRENT}"))
            && !refused.stdout.contains(INSTALLING),
        "{refused}"
    );
    hosts.playbook("add_host", inventory, &[]).ok();
    hosts.await_ready(dead, HOSTS.len());
}

/// The removal is refused because it lowers fault tolerance, then forced. It leaves nothing behind, and the machine rejoins as a new
/// host.
fn a_host_is_removed_and_rejoins(hosts: &Hosts, inventory: &Path, idle: &Traces) {
    let leaving = ["-e", "khactl_leaving=cp3"];
    let refused = hosts.playbook("remove_host", inventory, &leaving);
    assert!(
        !refused.is_ok() && refused.stdout.contains("KHA2085"),
        "{refused}"
    );
    let forced = ["-e", "khactl_leaving=cp3", "-e", "khactl_force=true"];
    hosts.playbook("remove_host", inventory, &forced).ok();
    hosts.await_ready("cp1", HOSTS.len() - 1);
    idle.await_again(hosts, "cp3", "its removal");
    let again = hosts.playbook("remove_host", inventory, &forced).ok();
    assert!(changed_nothing(&again), "it was gone: {again}");
    hosts.playbook("add_host", inventory, &[]).ok();
    hosts.await_ready("cp1", HOSTS.len());
}

fn a_purged_package_says_what_it_left(hosts: &Hosts) {
    let message = hosts.sh("cp1", "dpkg --purge khactl 2>&1").ok();
    assert!(
        message.contains("kept these directories") && message.contains("/etc/khactl"),
        "{message}"
    );
    let found = hosts
        .sh(
            "cp1",
            "ls -d /usr/bin/khad /usr/bin/khanode /etc/systemd/system/*/khanode.service /usr/lib/khactl /etc/khactl 2>/dev/null || true",
        )
        .ok();
    assert_eq!(found.trim(), "/etc/khactl", "{message}");
}

/// A Deployment produces a Pod, which the scheduler marks as unschedulable.
fn controllers_act_within_what_the_unit_allows(hosts: &Hosts) {
    api_answers_at_the_vip(hosts, "cp1");
    kubectl(
        hosts,
        "cp1",
        "create deployment web --image registry.example/web:1",
    )
    .ok();
    let reason = "get pods -o 'jsonpath={.items[0].status.conditions[0].reason}'";
    until(
        "the Deployment's Pod was looked at by a scheduler",
        SOON,
        || (kubectl(hosts, "cp1", reason).stdout == "Unschedulable").then_some(()),
    );
}

#[track_caller]
fn api_answers_at_the_vip(hosts: &Hosts, by: &str) {
    until("the API answers at the VIP", SOON, || {
        let answer = kubectl(hosts, by, "get namespace default -o name");
        (answer.stdout.trim() == "namespace/default").then_some(())
    });
}

/// Runs kubectl on a host, through the VIP.
#[track_caller]
fn kubectl(hosts: &Hosts, by: &str, arguments: &str) -> Outcome {
    let script = format!(
        "khactl kubeconfig > /root/admin.conf && grep -q 10.77.0.100 /root/admin.conf && \
         /opt/khactl/bundles/v1.34.3/kubectl --kubeconfig /root/admin.conf {arguments}"
    );
    hosts.sh(by, &script)
}
