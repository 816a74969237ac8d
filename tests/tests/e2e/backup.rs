//! The life of one cluster's backups: three kinds of targets, failures on the way, a drill, a restore to a chosen second, and the
//! disaster-recovery runbook after all hosts are lost.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt;

use jiff::Timestamp;
use khactl_lab::Signal;
use khactl_sys::clock;
use khactl_tests::{
    Cluster, MayFail, Minio, Random, SOON, SPEC, Tier, by_tier, encryption_configuration, fetched,
    tier, until,
};
use serde_json::json;
use tempfile::TempDir;

const HOSTS: [&str; 3] = ["cp1", "cp2", "cp3"];
/// These names are the runbook's.
const URL: &str = "s3://backups/prod";
const KEY: &str = "/etc/khactl/backup.key";
const CREDENTIALS: &str = "/etc/khactl/s3.env";
const ENCRYPTION: &str = "/etc/khactl/encryption.yaml";
/// An argument names the first file, which refers to the second.
const ADMISSION: [(&str, &str); 2] = [
    (
        "/etc/khactl/admission.yaml",
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{name: PodSecurity, path: pods.yaml}]",
    ),
    (
        "/etc/khactl/pods.yaml",
        "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration",
    ),
];
/// The etcd keys that only this test writes.
const PREFIX: &str = "/khactl-test/";

#[test]
fn conda_backups_survive_failures_and_bring_a_lost_cluster_back() {
    let scratch = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::boot("e2ebackup", 5);
    let minio = Minio::start(&cluster, &scratch.path().join("minio"));
    let site = Site::form(&cluster, &scratch, Some(minio.endpoint()));

    cluster.serves_during("backups", MayFail::AT_MOVES, || {
        credentials_are_sealed(&site);
        an_archive_opens_with_standard_tools(&site);
        refusals_touch_nothing(&site);
    });
    cluster.step("S3 is down, and catches up afterwards");
    let _minio = minio.outage(|| {
        cluster.put("while-s3-is-down");
        cluster.await_problem_about("KHA3250", "offsite");
    });
    site.await_shipped();
    cluster.await_no_problem("KHA3250");
    a_missing_share_is_not_created_again(&site);
    a_killed_writer_leaves_no_gap_and_no_files(&site);
    restores(&site, &["while-s3-is-down", "without-a-writer"]);
}

/// The same with a second share in place of S3.
#[test]
fn fallback_backups_in_directories_bring_a_lost_cluster_back() {
    let scratch = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::boot("e2eshares", 5);
    let site = Site::form(&cluster, &scratch, None);
    an_archive_opens_with_standard_tools(&site);
    refusals_touch_nothing(&site);
    a_missing_share_is_not_created_again(&site);
    restores(&site, &["without-the-share"]);
}

/// `written` names the ConfigMaps that were created while a target failed.
fn restores(site: &Site, written: &[&str]) {
    a_drill_passes(site);
    let mut random = Random::seeded();
    a_deleted_namespace_is_restored_to_the_second_before(site, &mut random);
    site.cluster.assert_there(written);
    if tier() > Tier::Quick {
        a_restore_to_a_revision_equals_the_live_dump(site, &mut random);
    }
    the_runbook_restores_after_all_hosts_are_lost(site, &mut random);
}

/// Without continuous backup, only probes notice a target that fails.
#[test]
fn long_a_hung_target_and_a_full_one_affect_no_other() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (cluster, share) = (Cluster::boot("e2etargets", 1), scratch.path().display());
    let sh = |script: &str| cluster.sh("cp1", &format!("cd {share}; {script}"));
    sh(
        "mkdir hung small; mkfs.ext4 -q image 64M; mount -o loop image hung; mount -t tmpfs -o size=20m small small",
    );
    let recipient = sh(&format!(
        "khactl backup keygen --out {KEY} >/dev/null; grep -oE -m1 'age1[0-9a-z]+' {KEY}"
    ));
    let spec = |count: u32| {
        format!(
            "{}  backup:\n\
             \x20   recipients: [{recipient}]\n\
             \x20   continuous: false\n\
             \x20   schedule: '@yearly'\n\
             \x20   retention: {{count: {count}, daily: 0, weekly: 0, monthly: 0}}\n\
             \x20   targets: {{a-hung: {{directory: {share}/hung}}, good: {{directory: {share}/good}}, small: {{directory: {share}/small}}}}\n",
            cluster.spec().yaml()
        )
    };
    cluster.form_from(&spec(100));
    let fulls = |target: &str| {
        sh(&format!("find {target} -path '*/full/*' -type f"))
            .lines()
            .count()
    };
    let reported = |text: &str| {
        let problems = cluster.status("cp1")?.problems;
        Some(problems.iter().any(|problem| problem.text.contains(text)))
    };
    let await_report = |text: &str, present: bool| {
        until(&format!("reported {text:?}: {present}"), SOON, || {
            reported(text).filter(|found| *found == present)
        });
    };

    cluster.step("a target fills up, and a lower retention frees it");
    sh("for n in 1 2 3 4; do head -c 1000000 /dev/urandom | etcdctl put /khactl-test/$n; done");
    sh("for n in 1 2 3 4 5 6; do khactl backup create; done");
    await_report("target small", true);
    assert!(fulls("good") > fulls("small") && fulls("small") > 2);
    cluster.write("cp1", SPEC, &spec(1));
    sh(&format!("khactl config apply --yes -f {SPEC}"));
    // The last requested backup stays, with the one that the change of the spec triggers.
    until("the old backups are gone", SOON, || {
        (fulls("good") == 2 && fulls("small") <= 2).then_some(())
    });
    await_report("target small", false);

    cluster.step("a target hangs");
    let frozen = Frozen(&cluster, format!("{share}/hung"));
    sh("mountpoint -q hung; fsfreeze --freeze hung");
    await_report("target a-hung", true);
    let created = sh("khactl backup create 2>&1");
    assert!(
        created.contains("has not responded") && created.contains("/good/"),
        "{created}"
    );
    let listed = cluster.khactl("cp1", &["backup", "list"]).stdout;
    assert!(
        listed.contains("has not responded") && listed.contains("/full/"),
        "{listed}"
    );
    let drill = sh("khactl backup drill 2>&1");
    assert!(drill.contains("from target good"), "{drill}");
    drop(frozen);
    await_report("target a-hung", false);
}

/// Thaws a file system of cp1, whose agent could not exit otherwise.
struct Frozen<'a>(&'a Cluster, String);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = self.0.run("cp1", "fsfreeze", &["--unfreeze", &self.1]);
    }
}

/// Three hosts with backups, and what their operator keeps elsewhere.
struct Site<'a> {
    cluster: &'a Cluster,
    /// Visible on every host, like a network share.
    share: String,
    /// The S3 endpoint. Without it, the target `offsite` is a directory.
    endpoint: Option<String>,
    /// The URL or the directory of the target `offsite`.
    offsite: String,
    signer: String,
    /// A service account's token.
    token: String,
}

impl<'a> Site<'a> {
    fn form(cluster: &'a Cluster, scratch: &TempDir, endpoint: Option<String>) -> Self {
        let share = scratch.path().display().to_string();
        let tools = fetched("scripts/fetch/tool", "age");
        let keygen = format!("{}/age-keygen", tools.display());
        let key = cluster.sh("client", &keygen);
        for host in cluster.names() {
            cluster.write(&host, KEY, &key);
            cluster.write(&host, CREDENTIALS, &Minio::credentials());
        }
        for host in HOSTS {
            cluster.write_readable(host, ENCRYPTION, &encryption_configuration(&[1]));
            for (path, text) in ADMISSION {
                cluster.write_readable(host, path, text);
            }
        }
        let recipient = cluster.sh("cp1", &format!("{keygen} -y {KEY}"));
        fs::create_dir(scratch.path().join("local")).expect("a directory");
        let (offsite, target) = if let Some(endpoint) = &endpoint {
            let target = format!("url: '{URL}', endpoint: '{endpoint}'");
            (URL.to_owned(), target)
        } else {
            let directory = format!("{share}/offsite");
            fs::create_dir(&directory).expect("a directory");
            (directory.clone(), format!("directory: {directory}"))
        };
        let spec = format!(
            "{}    apiServer: {{extraArgs: {{encryption-provider-config: {ENCRYPTION}, admission-control-config-file: {}}}}}\n\
             \x20 backup:\n\
             \x20   recipients: [{recipient}]\n\
             \x20   targets:\n\
             \x20     local: {{directory: {share}/local}}\n\
             \x20     hosts: {{directory: /var/lib/khactl/backups, allHosts: true}}\n\
             \x20     offsite: {{{target}}}\n",
            cluster.spec().yaml(),
            ADMISSION[0].0
        );
        cluster.write("cp1", SPEC, &spec);
        cluster.sh("cp1", &format!("khactl init -f {SPEC} --no-wait"));
        if endpoint.is_some() {
            let set = format!("khactl backup credentials set offsite -f - < {CREDENTIALS}");
            cluster.sh("cp1", &set);
        }
        let token = cluster.token("cp1", &["--uses", "2"]);
        cluster.join_at_once(&["cp2".into(), "cp3".into()], "cp1", &token);
        cluster.client_kubeconfig("cp1");
        cluster.await_ready(HOSTS.len());
        let site = Self {
            cluster,
            share,
            endpoint,
            offsite,
            token: cluster.create_shop(),
            signer: until("the status shows the signer", SOON, || {
                Some(cluster.leaders_status()?.backup?.signer)
            }),
        };
        site.await_shipped();
        site
    }

    /// Waits until every target can restore all writes so far, and returns a time that includes them.
    #[track_caller]
    fn await_shipped(&self) -> Timestamp {
        // A restore goes by the last mark before the chosen time, and there is one mark per second.
        let time = Timestamp::from_second(now().as_second() + 3).expect("a time");
        let leader = self.cluster.leader();
        self.cluster
            .await_restorable(&leader, time.as_millisecond());
        time
    }

    fn backup_host(&self) -> Option<String> {
        self.cluster.leaders_status()?.backup?.host
    }

    fn archive(&self) -> String {
        format!("{}/archive", self.share)
    }

    /// Puts and deletes random keys, some of them in one revision.
    fn write_randomly(&self, random: &mut Random) {
        let numbers: Vec<u32> = (10..40).collect();
        let mut script = String::new();
        for _ in 0..by_tier(20, 100, 1000) {
            let [key, value] = [(); 2].map(|()| *random.choose(&numbers));
            let _ = match value % 10 {
                0 => writeln!(script, "etcdctl del --prefix {PREFIX}{}", key / 10),
                1 | 2 => writeln!(script, "etcdctl del {PREFIX}{key}"),
                _ => writeln!(script, "etcdctl put {PREFIX}{key} {value}"),
            };
        }
        let _ = writeln!(script, "etcdctl put {PREFIX}last {}", now());
        self.cluster.sh("cp1", &script);
    }

    /// The test's keys and values; revision 0 is the current one.
    fn dump(&self, host: &str, revision: i64) -> String {
        let get = format!("etcdctl get --prefix {PREFIX} --rev {revision}");
        self.cluster.sh(host, &get)
    }
}

fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).expect("the time")
}

fn credentials_are_sealed(site: &Site) {
    let cluster = site.cluster;
    cluster.step("the credentials are not shown, logged or stored in the clear");
    let shown = cluster.sh("cp2", "khactl config show; khactl -o json status");
    assert!(shown.contains(URL) && !shown.contains(Minio::SECRET));
    let search = ["-rlF", Minio::SECRET, "/var/lib/khactl", "/var/log/khactl"];
    assert_eq!(cluster.run("cp1", "grep", &search).stdout, "");
}

fn an_archive_opens_with_standard_tools(site: &Site) {
    let (cluster, archive) = (site.cluster, site.archive());
    cluster.step("an archive is written to a file, opened with age, zstd and tar, and verified");
    let create = ["backup", "create", "--out", &archive];
    let created = cluster.khactl_json("cp2", &create);
    assert_eq!(created["signer"], site.signer);
    let mode = fs::metadata(&archive).expect("it").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    cluster.khactl("cp2", &create).refused_with("KHA0941");
    let tools = fetched("scripts/fetch/tool", "age");
    let open = format!(
        "PATH={}:$PATH; age -d -i {KEY} {archive} | zstd -d | tar -t",
        tools.display()
    );
    let names = cluster.sh("cp4", &open);
    assert!(names.contains("manifest.json"), "{names}");
    until("cp3 has a copy of a full backup", SOON, || {
        let find = ["/var/lib/khactl/backups", "-path", "*/full/*.age"];
        (!cluster.run("cp3", "find", &find).stdout.is_empty()).then_some(())
    });
    // cp4 is not a member, and the copies on cp3 came over the network.
    for (host, source) in [("cp4", &*archive), ("cp3", "/var/lib/khactl/backups")] {
        let verify = format!(
            "khactl backup verify {source} --key {KEY} --signer {}",
            site.signer
        );
        cluster.sh(host, &verify);
    }
}

fn refusals_touch_nothing(site: &Site) {
    let (cluster, archive, share) = (site.cluster, site.archive(), &site.share);
    cluster.step("bad keys, archives, signers and times are refused");
    let pids = || HOSTS.map(|host| cluster.component_pids(host));
    let before = pids();
    let mut bytes = fs::read(&archive).expect("the archive");
    let middle = bytes.len() / 2;
    fs::write(format!("{share}/truncated"), &bytes[..middle]).expect("a copy");
    bytes[middle] ^= 1;
    fs::write(format!("{share}/altered"), &bytes).expect("a copy");
    cluster.sh(
        "cp4",
        &format!("khactl backup keygen --out {share}/other.key"),
    );
    let other_signer = format!("sha256:{}", "0".repeat(64));
    for (host, arguments, code) in [
        (
            "cp4",
            format!("{archive} --key {share}/other.key --yes"),
            "KHA2501",
        ),
        ("cp1", format!("{share}/truncated --yes"), "KHA2502"),
        ("cp1", format!("{share}/altered --yes"), "KHA2503"),
        (
            "cp1",
            format!("{archive} --signer {other_signer} --yes"),
            "KHA2506",
        ),
        (
            "cp1",
            format!("{} --to-time 2001-01-01T00:00:00Z --yes", site.offsite),
            "KHA2508",
        ),
        ("cp1", archive.clone(), "KHA2520"),
        ("cp4", format!("{archive} --key {KEY} --yes"), "KHA2522"),
    ] {
        let line = format!("backup restore {arguments}");
        let words: Vec<_> = line.split(' ').collect();
        cluster.khactl(host, &words).refused_with(code);
    }
    assert_eq!(pids(), before);
    assert!(cluster.component_pids("cp4").is_empty());
    for host in ["cp1", "cp4"] {
        await_no_temporary_files(cluster, host);
    }
}

#[track_caller]
fn await_no_temporary_files(cluster: &Cluster, host: &str) {
    until(&format!("{host} has no temporary files"), SOON, || {
        cluster.backup_work(host).is_empty().then_some(())
    });
}

fn a_missing_share_is_not_created_again(site: &Site) {
    let cluster = site.cluster;
    cluster.step("the share disappears, and catches up afterwards");
    let [local, away] = ["local", "away"].map(|name| format!("{}/{name}", site.share));
    fs::rename(&local, &away).expect("a rename");
    cluster.put("without-the-share");
    cluster.await_problem_about("KHA3250", "may not be mounted");
    assert!(!fs::exists(&local).expect("an answer"));
    fs::rename(&away, &local).expect("a rename");
}

fn a_killed_writer_leaves_no_gap_and_no_files(site: &Site) {
    let cluster = site.cluster;
    let writer = until("there is a backup host", SOON, || site.backup_host());
    cluster.step(&format!("{writer}'s agent is killed during a backup"));
    // A stalled upload keeps the backup from finishing.
    cluster.lab().client().signal("minio", Signal::STOP);
    let create = cluster.start(&writer, "khactl", &["backup", "create"]);
    until("the backup has begun", SOON, || {
        cluster.backup_work(&writer).pop()
    });
    cluster.kill_agent(&writer);
    assert!(!create.wait(SOON).is_ok());
    cluster.lab().client().signal("minio", Signal::CONT);
    cluster.put("without-a-writer");
    until("another host takes over", SOON, || {
        site.backup_host().filter(|host| *host != writer)
    });
    cluster.start_agent(&writer);
    await_no_temporary_files(cluster, &writer);
    cluster.await_ready(HOSTS.len());
    site.await_shipped();
    until("all hosts report the same last backup", SOON, || {
        let [first, rest @ ..] =
            HOSTS.map(|host| Some(cluster.status(host)?.backup?.last_full?.created_at_ms));
        first.filter(|_| rest.iter().all(|other| *other == first))
    });
}

fn a_drill_passes(site: &Site) {
    let cluster = site.cluster;
    cluster.step("a drill");
    cluster.khactl("cp2", &["backup", "drill"]).ok();
    let drill = until("the status shows the drill", SOON, || {
        cluster.status("cp3")?.backup?.last_drill
    });
    assert_eq!(drill.result.as_str(), "passed", "{drill:?}");
    assert!(drill.duration_ms > 0, "{drill:?}");
    await_no_temporary_files(cluster, &drill.host_name);
}

fn a_deleted_namespace_is_restored_to_the_second_before(site: &Site, random: &mut Random) {
    let cluster = site.cluster;
    cluster.step("a namespace is deleted");
    site.write_randomly(random);
    let (dump, before) = (site.dump("cp1", 0), site.await_shipped());
    cluster
        .kubectl(&["delete", "namespace", "shop", "--wait=false"])
        .ok();
    cluster
        .create(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "late-worker"}}));
    site.write_randomly(random);
    until("the Secret is gone", SOON, || {
        let left = cluster.kubectl(&["-n", "shop", "get", "secrets", "-o=name"]);
        (left.is_ok() && left.stdout.is_empty()).then_some(())
    });
    site.await_shipped();
    let revision = cluster.revision();
    let membership = || {
        let status = cluster.await_leaders_status();
        let hosts: Vec<_> = status.hosts.into_iter().map(|host| host.name).collect();
        (
            status.cluster_id,
            hosts,
            status.vip.epoch,
            status.etcd.len(),
        )
    };
    let members = membership();

    let printed = cluster.follow_runbook(
        "Data was deleted",
        &[
            ("2030-01-31T14:05:00Z", &before.to_string()),
            (URL, &site.offsite),
        ],
    );
    assert!(printed.contains("late-worker"), "{printed}");
    cluster.await_ready(HOSTS.len());
    cluster.assert_shop(&site.token);
    for host in HOSTS {
        assert_eq!(site.dump(host, 0), dump, "on {host}");
    }
    assert!(cluster.revision() > revision);
    assert_eq!(membership(), members);
}

fn a_restore_to_a_revision_equals_the_live_dump(site: &Site, random: &mut Random) {
    let cluster = site.cluster;
    cluster.step("a restore to a revision between random writes");
    site.await_shipped();
    site.write_randomly(random);
    let revision = cluster.revision();
    site.write_randomly(random);
    let (dump, latest) = (site.dump("cp1", revision), cluster.revision());
    site.await_shipped();
    let source = format!("{}/local", site.share);
    let restore = format!("khactl backup restore {source} --to-revision {revision} --yes");
    cluster.sh("cp3", &restore);
    cluster.await_ready(HOSTS.len());
    assert_eq!(site.dump("cp1", 0), dump);
    assert!(cluster.revision() > latest);
}

fn the_runbook_restores_after_all_hosts_are_lost(site: &Site, random: &mut Random) {
    let cluster = site.cluster;
    // After the full backup that follows a restore, so that the writes below are only in segments.
    site.await_shipped();
    site.write_randomly(random);
    cluster.put("last-words");
    let (dump, revision) = (site.dump("cp1", 0), cluster.revision());
    site.await_shipped();
    cluster.step("all three hosts are lost");
    for host in HOSTS {
        cluster.host(host).kill().expect("a power cut");
    }

    let s3_flags = format!("--s3-endpoint ENDPOINT --s3-credentials {CREDENTIALS}");
    let access = match &site.endpoint {
        Some(endpoint) => ("ENDPOINT", &**endpoint),
        None => (&*s3_flags, ""),
    };
    let values = [access, (URL, &*site.offsite), ("SIGNER", &*site.signer)];
    cluster.follow_runbook("1. Verify", &values);
    cluster.follow_runbook("2. Restore", &values);
    // The operator copies the files that the restore has brought back.
    let restored = cluster.sh("cp4", &format!("cat {ENCRYPTION}"));
    cluster.write_readable("cp5", ENCRYPTION, &format!("{restored}\n"));
    for (path, text) in ADMISSION {
        assert_eq!(cluster.sh("cp4", &format!("cat {path}")), text);
        cluster.write_readable("cp5", path, text);
    }
    let token = cluster.follow_runbook("3. Create a join token", &[]);
    cluster.follow_runbook("4. Join", &[("TOKEN", token.trim())]);
    cluster.await_ready(2);
    cluster.follow_runbook("5. Check", &[]);
    cluster.assert_shop(&site.token);
    cluster.assert_there(&["last-words"]);
    assert_eq!(site.dump("cp5", 0), dump);
    assert!(cluster.revision() > revision);

    cluster.step("an old host returns");
    cluster.host("cp1").start().expect("a boot");
    let lease = until("cp1 asks for the lease", SOON, || {
        let lease = cluster.vip_status("cp1")?.lease?;
        (lease.running && lease.sent + lease.unsent >= 20).then_some(lease)
    });
    assert!(!lease.holding && lease.acquired == 0, "{lease:?}");
    cluster.put("after-the-return");
    let status = cluster.status("cp4").expect("a status");
    assert_eq!((status.hosts.len(), status.etcd.len()), (2, 2));
    assert_ne!(cluster.holder(), "cp1");
    let warned = status.advisories.iter().any(|it| it.code == "KHA3257");
    assert!(warned, "{:?}", status.advisories);
}
