//! Debian's PostgreSQL on the CSI driver of tests/storage, and a client that remembers every acknowledged commit.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use khactl_lab::BUSYBOX_IMAGE;
use khactl_tests::{Cluster, LONG, Outcome, Running, SOON, repository, try_until, until};
use tempfile::TempDir;

const MANIFEST: &str = "/etc/khactl/database.yaml";
const PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Database<'a> {
    cluster: &'a Cluster,
    /// Lab hosts share the machine's temporary directory.
    san: TempDir,
    acknowledged: Mutex<BTreeSet<u32>>,
}

impl<'a> Database<'a> {
    pub(super) fn deploy(cluster: &'a Cluster) -> Self {
        let san = tempfile::tempdir().unwrap();
        let mut prepare = Command::new(repository().join("tests/storage/prepare.sh"));
        prepare.arg(san.path()).arg(BUSYBOX_IMAGE);
        let manifest = Running::start("prepare.sh", prepare).wait(SOON).ok();
        cluster.allow_privileged_pods();
        cluster.write("client", MANIFEST, &manifest);
        cluster.kubectl_until(&["apply", "--validate=false", "-f", MANIFEST], SOON);
        let database = Self {
            cluster,
            san,
            acknowledged: Mutex::default(),
        };
        database.await_sql("create table if not exists commits (id integer primary key)");
        database
    }

    /// The node to which the volume is attached.
    pub(super) fn node(&self) -> String {
        fs::read_to_string(self.san.path().join("attached")).unwrap()
    }

    pub(super) fn commit_until(&self, stop: &AtomicBool) {
        for id in (0..u32::MAX).take_while(|_| !stop.load(SeqCst)) {
            let insert = format!("insert into commits values ({id})");
            if self.sql(&insert).is_ok() {
                self.acknowledged.lock().unwrap().insert(id);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Waits for new commits. Panics if an acknowledged one is missing, or if two servers ever had the volume at once.
    pub(super) fn assert_intact(&self, after: &str) {
        self.await_sql("select 1");
        let before = self.acknowledged.lock().unwrap().len();
        let acknowledged = until("the database commits", SOON, || {
            let now = self.acknowledged.lock().unwrap();
            (now.len() > before + 1).then(|| now.clone())
        });
        let rows = self.await_sql("select id from commits");
        let stored: BTreeSet<u32> = rows.lines().map(|id| id.parse().unwrap()).collect();
        let lost = &acknowledged - &stored;
        assert!(lost.is_empty(), "{after} lost the commits {lost:?}");
        let overlap = self.san.path().join("disk/overlap");
        assert!(!overlap.exists(), "two copies of db-0 ran at once");
        self.cluster.step(&format!(
            "after {after}, db-0 on {} has all {} commits",
            self.node(),
            acknowledged.len()
        ));
    }

    /// Repeats a statement until it succeeds, and returns its rows.
    pub(super) fn await_sql(&self, statement: &str) -> String {
        if let Some(done) = try_until(LONG, || Some(self.sql(statement)).filter(Outcome::is_ok)) {
            return done.stdout;
        }
        for arguments in [
            ["get", "pods,volumeattachments,events", "-o=wide"],
            ["logs", "--selector=app", "--prefix"],
        ] {
            eprintln!("{}", self.cluster.kubectl(&arguments));
        }
        self.sql(statement).ok()
    }

    fn sql(&self, statement: &str) -> Outcome {
        let psql = self.san.path().join("psql").display().to_string();
        let address = self.cluster.host("cp1").address();
        let server = format!("postgresql://postgres@{address}:30432?connect_timeout=2");
        let arguments = ["10", &psql, "-XAtc", statement, &server];
        self.cluster.run("client", "timeout", &arguments)
    }
}
