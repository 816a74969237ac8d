//! The lab, as whoever tries khactl meets it first: the quick start's commands, as they are typed. It has the default name,
//! so an earlier `make lab` of this machine goes, as with any other one.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use khactl::cli::DEFAULT_ETCD;
use khactl_tests::{
    Block, LONG, Mirror, Outcome, Running, built_bundle, programs_dir, quick_start, repository,
};
use tempfile::TempDir;

/// `make lab` without what it builds before, which is there.
const LAB_ALONE: &str = "make -o build -o kube lab";

#[test]
fn long_the_quick_starts_lab_works_word_for_word() {
    let blocks = quick_start("A lab on one machine");
    let Ok([made, looked, ended]) = <[Block; 3]>::try_from(blocks) else {
        panic!("the page has other blocks");
    };
    let reader = Reader::new();

    assert_eq!(made.script, "make lab");
    let told = reader.types(LAB_ALONE).ok();
    assert!(told.contains(" writes acknowledged, 0 lost"), "{told}");
    // `make test-releases` turns the workers off.
    if std::env::var_os("KHACTL_WORKERS").is_none_or(|workers| workers != "0") {
        assert!(told.contains("w2: the node is Ready"), "{told}");
        assert!(told.contains("scaled from 2 to 4 replicas"), "{told}");
        assert!(told.contains(" connections served, 0 failed"), "{told}");
    }
    assert!(told.contains("delete the lab"), "{told}");
    // In one shell, as they are typed: the first block says where `khactl` is.
    let told = reader
        .types(&format!("{}\n{}", looked.script, ended.script))
        .ok();
    assert!(told.contains("kube-system"), "{told}");
    assert!(told.contains("the lab lab is down"), "{told}");
}

#[test]
fn long_an_installed_khactl_downloads_a_bundle_and_runs_the_demo() {
    // Every lab host mounts its own directory over this one, and must still see the binaries and the bundle.
    fs::create_dir_all("/var/lib/khactl").unwrap();
    let home = tempfile::tempdir_in("/var/lib/khactl").unwrap();
    let bin = home.path().join("bin");
    fs::create_dir(&bin).unwrap();
    for program in ["khactl", "khad", "khavip"] {
        fs::copy(programs_dir().join(program), bin.join(program)).unwrap();
    }
    // As in /usr/bin, there are other programs. The lab must use the bundle's.
    symlink("/bin/false", bin.join("kubectl")).unwrap();
    let mirror = Mirror::serve_as(home.path(), DEFAULT_ETCD, "127.0.0.1", |program| {
        Command::new(program)
    });
    let khactl = |line: &str| {
        let mut command = Command::new(bin.join("khactl"));
        command
            .args(line.split(' '))
            .current_dir(home.path())
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", home.path())
            .env("KHACTL_MIRROR", mirror.url());
        Running::start(line, command).wait(LONG).ok()
    };

    let printed = khactl("lab demo --name e2einstalled --down");
    assert!(mirror.served("/kube-apiserver"));
    assert!(
        printed.contains(" writes acknowledged, 0 lost"),
        "{printed}"
    );

    // The second run needs no mirror.
    fs::remove_dir_all(home.path().join("mirror/release")).unwrap();
    khactl("lab up --name e2einstalled --hosts 1 --idle");
    khactl("lab down --name e2einstalled");
}

/// Somebody in a clone of the repository. Dropped, his lab goes.
struct Reader {
    home: TempDir,
}

impl Reader {
    #[track_caller]
    fn new() -> Self {
        let home = tempfile::tempdir().expect("a home");
        // Where the page finds the programs.
        let target = home.path().join(".cache/khactl/target");
        fs::create_dir_all(&target).expect("a directory for the programs");
        symlink(programs_dir(), target.join("debug")).expect("the programs");
        Self { home }
    }

    /// Runs the lines to their end, or to the first that fails.
    #[track_caller]
    fn types(&self, script: &str) -> Outcome {
        let mut shell = Command::new("bash");
        shell
            .args(["-ec", script])
            .current_dir(repository())
            .env("HOME", self.home.path())
            .env("KHACTL_PROGRAMS", programs_dir())
            .env("KHACTL_BUNDLE", built_bundle())
            // Those of a `make` that runs this test.
            .env_remove("MAKEFLAGS")
            .env_remove("MAKELEVEL");
        Running::start(script, shell).wait(LONG * 2)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        // It is down already unless a test fails.
        let _ = Command::new(programs_dir().join("khactl"))
            .args(["lab", "down"])
            .stdout(Stdio::null())
            .status();
    }
}
