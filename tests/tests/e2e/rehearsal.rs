//! `khactl backup restore --rehearsal`, and what a restore on a clean host refuses before and while it runs.

use std::net::TcpListener;

use khactl_tests::{Cluster, LONG, Outcome, SOON, SPEC, until};

const KEY: &str = "/etc/khactl/backup.key";
/// The scheduler is ready only while this file exists, which keeps a restore unfinished for as long as the test needs.
const GATE: &str = "/etc/khactl/gate";
const ALERT_PORT: u16 = 8080;

/// A cluster on cp1 with backups and alerts. cp2 is the clean host.
struct Site<'a> {
    cluster: &'a Cluster,
    /// The backup target, visible on every host.
    share: String,
    spec: String,
}

#[test]
fn long_a_rehearsal_copy_serves_the_data_and_touches_nothing_of_the_original() {
    let scratch = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::boot("e2erehearse", 3);
    let site = Site::form(&cluster, scratch.path().display().to_string());
    let token = cluster.token("cp1", &[]);
    cluster.create_shop();
    cluster.sh("cp1", "khactl backup create");

    a_running_cluster_is_left_alone(&site);
    // The VIP is free from here on, and only the copy could change the target or send an alert.
    cluster.host("cp1").kill().expect("a power cut");
    let stored = site.stored();
    let client = cluster.lab().client().address();
    let receiver = cluster.inside("client", || TcpListener::bind((client, ALERT_PORT)));
    let receiver = receiver.expect("a listener");
    receiver.set_nonblocking(true).expect("no blocking");

    the_request_is_checked_first(&site);
    only_the_same_request_follows_an_unfinished_restore(&site);
    cluster.client_kubeconfig("cp2");
    site.assert_copy();
    site.restore("cp2", &["--rehearsal", "--yes"])
        .refused_with("KHA2581");

    cluster.step("the copy accepts no joins");
    cluster.join("cp3", "cp2", &token).refused_with("KHA2582");
    for role in ["control-plane", "worker"] {
        let create = ["token", "create", "--role", role];
        cluster.khactl("cp2", &create).refused_with("KHA2582");
    }

    cluster.step("it remains a copy after the original spec is applied, and after a reboot");
    let changed = format!("{}  balancer: {{method: source-hash}}\n", site.spec);
    cluster.write("cp2", SPEC, &changed);
    let applied = cluster.khactl("cp2", &["config", "apply", "-f", SPEC]).ok();
    assert!(applied.contains("rehearsal copy"), "{applied}");
    assert!(cluster.active_spec("cp2").1.contains("source-hash"));
    site.assert_copy();
    cluster.host("cp2").kill().expect("a power cut");
    cluster.host("cp2").start().expect("a boot");
    site.assert_copy();
    cluster
        .khactl("cp2", &["backup", "create"])
        .refused_with("KHA2525");

    cluster.step("a problem is recorded, and not sent");
    cluster
        .host("cp2")
        .signal("kube-apiserver", khactl_lab::Signal::STOP);
    until("the problem is an event", LONG, || {
        let events = cluster.khactl("cp2", &["events"]).stdout;
        events.contains("\"problem\"").then_some(())
    });
    cluster.host("cp2").kill().expect("a power cut");
    assert!(receiver.accept().is_err(), "the copy sent an alert");
    assert_eq!(site.stored(), stored);
}

impl<'a> Site<'a> {
    fn form(cluster: &'a Cluster, share: String) -> Self {
        let made = cluster.sh(
            "cp1",
            &format!("khactl backup keygen --out {KEY} >&2; cat {KEY}"),
        );
        cluster.write("cp2", KEY, &made);
        let mut words = made.split_whitespace();
        let recipient = words
            .find(|word| word.starts_with("age1"))
            .expect("a recipient");
        let spec = format!(
            "{}    scheduler: {{probes: {{readiness: {{exec: {{command: [/usr/bin/test, -e, {GATE}]}}, periodMs: 1000}}}}}}\n  \
             security: {{encryptSecrets: true}}\n  \
             backup: {{recipients: [{recipient}], targets: {{share: {{directory: {share}}}}}}}\n  \
             alerts: {{webhooks: ['http://{}:{ALERT_PORT}/'], afterSeconds: 5}}\n",
            cluster.spec().yaml(),
            cluster.lab().client().address()
        );
        cluster.write("cp1", GATE, "");
        cluster.init_with("cp1", &spec).ok();
        cluster.client_kubeconfig("cp1");
        Self {
            cluster,
            share,
            spec,
        }
    }

    fn restore(&self, host: &str, options: &[&str]) -> Outcome {
        let command = ["backup", "restore", &self.share, "--key", KEY];
        self.cluster.khactl(host, &[&command, options].concat())
    }

    /// Every file in the target, with its size and time.
    fn stored(&self) -> String {
        let list = format!("find {} -type f -printf '%p %s %T@\\n' | sort", self.share);
        self.cluster.sh("client", &list)
    }

    #[track_caller]
    fn assert_copy(&self) {
        let cluster = self.cluster;
        let pin = "-n shop get secret/till -o=jsonpath={.data.pin}";
        let pin = cluster.kubectl_until(&pin.split(' ').collect::<Vec<_>>(), LONG);
        assert_eq!(pin, "NDcxMQ==");
        cluster.put("written-to-the-copy");
        let status = until("the copy has a status", SOON, || cluster.status("cp2"));
        let address = cluster.host("cp2").address();
        assert!(status.endpoint.starts_with(&format!("{address}:")));
        let codes: Vec<_> = status.advisories.iter().map(|it| &*it.code).collect();
        // KHA3257 advises wiping the hosts that the backup came from.
        assert!(
            codes.contains(&"KHA3280") && !codes.contains(&"KHA3257"),
            "{codes:?}"
        );
        assert!(status.vip.addresses.is_empty() && cluster.holders().is_empty());
    }
}

fn a_running_cluster_is_left_alone(site: &Site) {
    site.cluster.step("refusals while the original runs");
    let rehearsal = ["--rehearsal", "--yes"];
    site.restore("cp1", &rehearsal).refused_with("KHA2581");
    for options in [&rehearsal[..], &["--yes"]] {
        let advice = site.restore("cp2", options).refused_with("KHA2522").advice;
        assert!(
            advice.contains("isolate") && !advice.contains("reset"),
            "{advice}"
        );
    }
}

fn the_request_is_checked_first(site: &Site) {
    site.cluster
        .step("the prompt, and the checks of another spec");
    let prompt = site.restore("cp2", &[]).refused_with("KHA2520").wrong;
    for part in ["write to and prune", &site.share, "--rehearsal"] {
        assert!(prompt.contains(part), "{prompt}");
    }
    let missing = "audit-policy-file: /var/lib/khactl/pki/kube-apiserver/files/missing";
    for (argument, code) in [
        ("authorization-mode: Node", "KHA2360"),
        (missing, "KHA2361"),
    ] {
        let server = format!("    apiServer: {{extraArgs: {{{argument}}}}}\n    scheduler:");
        let spec = site.spec.replace("    scheduler:", &server);
        site.cluster.write("cp2", SPEC, &spec);
        site.restore("cp2", &["-f", SPEC, "--yes"])
            .refused_with(code);
    }
}

fn only_the_same_request_follows_an_unfinished_restore(site: &Site) {
    let cluster = site.cluster;
    cluster.step("the rehearsal is interrupted, and run again");
    let command = [
        "backup",
        "restore",
        &site.share,
        "--key",
        KEY,
        "--rehearsal",
        "--yes",
    ];
    let first = cluster.start("cp2", "khactl", &command);
    assert!(first.shows(LONG, |line| line.contains("kube-scheduler: started")));
    first.kill();
    cluster.write("cp2", SPEC, &site.spec);
    for (options, difference) in [
        (&[][..], "rehearsal: yes, not no"),
        (&["--rehearsal", "--to-revision", "5"], "point: latest"),
        (&["--rehearsal", "-f", SPEC], "spec: the backup's"),
        (&["--rehearsal", "--self-signed"], "self-signed: none"),
    ] {
        let refusal = site.restore("cp2", &[options, &["--yes"]].concat());
        let wrong = refusal.refused_with("KHA2580").wrong;
        assert!(wrong.contains(difference), "{wrong}");
    }
    let again = cluster.start("cp2", "khactl", &command);
    assert!(again.shows(LONG, |line| line.contains("kube-scheduler: started")));
    cluster.write("cp2", GATE, "");
    let printed = again.wait(LONG).ok();
    assert!(
        printed.contains("rehearsal copy of cluster") && printed.contains(" as of 2"),
        "{printed}"
    );
}
