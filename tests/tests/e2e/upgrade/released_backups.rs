//! The backup that each release wrote restores on a clean host, and the API serves its Secrets.
//! `crates/agent/tests/released/README.md` describes the archives.

use std::fs;

use khactl_tests::{Cluster, SOON, SPEC, repository};

/// 0.2.0 to 0.7.0. The first release had no backups.
const COMMITS: [&str; 6] = [
    "f91fb41", "99def9a3", "899dbb2a", "0055123c", "82c9cdbb", "161d3b75",
];

#[test]
fn the_backup_of_every_release_restores_on_a_clean_host() {
    let cluster = Cluster::boot("e2eoldbaks", 1);
    for commit in COMMITS {
        cluster.step(&format!("the backup of {commit}"));
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path().display();
        let archive = repository().join(format!("crates/agent/tests/released/{commit}.tar.gz"));
        // The archive's spec names a bundle and a target that this host does not have.
        cluster.write("cp1", SPEC, &cluster.spec().yaml());
        cluster.sh(
            "cp1",
            &format!(
                "tar --no-same-owner -C {at} -xzf {}\n\
                 khactl backup restore {at}/target --key {at}/backup.key --file {SPEC} --yes",
                archive.display()
            ),
        );
        cluster.client_kubeconfig("cp1");

        let times = fs::read_to_string(directory.path().join("times.txt")).unwrap();
        let written = times.lines().filter_map(|line| line.split(' ').next());
        let mut written: Vec<_> = written.collect();
        // This Secret is older than the target, so `times.txt` omits it.
        written.extend((commit == "f91fb41").then_some("before-upgrade"));
        written.sort_unstable();
        let names = "-o=jsonpath={.items[*].metadata.name}";
        let served = cluster.kubectl_until(&["get", "secrets", names], SOON);
        assert_eq!(served, written.join(" "), "{commit}");
        cluster.put("after-the-restore");
        cluster.lose_all_hosts("cp1");
        cluster.await_idle("cp1");
    }
}
