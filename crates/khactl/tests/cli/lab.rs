//! `khactl lab` hands over to the program beside it, which is a script here.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

/// A directory with only khactl. A hard link saves copying it; a symbolic one would be resolved.
fn installed() -> TempDir {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let khactl = directory.path().join("khactl");
    fs::hard_link(env!("CARGO_BIN_EXE_khactl"), khactl).unwrap();
    directory
}

/// Runs khactl, and returns its process ID too.
fn khactl(directory: &TempDir, arguments: &[&str]) -> (u32, Output) {
    let child = Command::new(directory.path().join("khactl"))
        .args(arguments)
        .current_dir(directory.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    (child.id(), child.wait_with_output().unwrap())
}

#[test]
fn the_lab_gets_the_process_with_its_arguments_and_decides_how_it_ends() {
    let directory = installed();
    // The shell takes its first argument, `lab`, for the name of a script.
    symlink("/bin/sh", directory.path().join("khactl-lab")).unwrap();
    let run = |script: &str| {
        fs::write(directory.path().join("lab"), script).unwrap();
        let arguments = ["lab", "-o", "json", "exec", "cp1", "--", "a b", ""];
        khactl(&directory, &arguments)
    };

    let (pid, output) = run(r#"printf '%s|' $$ "$@"; exit 7"#);
    let expected = format!("{pid}|-o|json|exec|cp1|--|a b||");
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    assert_eq!(output.status.code(), Some(7));
    assert_eq!(run("kill -TERM $$").1.status.signal(), Some(15));
}

#[test]
fn without_the_lab_there_is_its_help_and_an_error_that_says_how_to_get_it() {
    let directory = installed();
    let (_, help) = khactl(&directory, &["lab", "up", "--help"]);
    assert!(String::from_utf8_lossy(&help.stdout).contains("--hosts"));

    let (_, output) = khactl(&directory, &["-o", "json", "lab", "status"]);
    assert_eq!(output.status.code(), Some(1));
    let failure: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(failure["code"], "KHA0950");
    let text = |field: &str| failure[field].as_str().unwrap();
    assert!(text("wrong").ends_with("/khactl-lab is not installed"));
    assert!(text("advice").contains(".tar.gz"), "{failure}");
}
