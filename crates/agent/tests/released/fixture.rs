//! Opens the archives in this directory. The tests of several crates include this file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;
use serde_json::Value;
use tempfile::TempDir;

pub(super) fn unpack(commit: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap())
        .join(format!("../agent/tests/released/{commit}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive);
    assert!(tar.current_dir(&directory).status().unwrap().success());
    directory
}

pub(super) fn json_in(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

/// Panics unless `now` has everything that `then` has. Later versions may add keys to objects.
#[track_caller]
pub(super) fn assert_keeps(now: &Value, then: &Value, at: &str) {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            for (key, value) in then {
                let at = format!("{at}.{key}");
                let kept = now.get(key).unwrap_or_else(|| panic!("{at} is lost"));
                assert_keeps(kept, value, &at);
            }
        }
        (Value::Array(now), Value::Array(then)) if now.len() == then.len() => {
            for (index, (now, then)) in now.iter().zip(then).enumerate() {
                assert_keeps(now, then, &format!("{at}[{index}]"));
            }
        }
        _ => assert_eq!(now, then, "{at}"),
    }
}

#[track_caller]
pub(super) fn assert_lossless(read: &impl Serialize, file: &Path) {
    let now = serde_json::to_value(read).unwrap();
    assert_keeps(&now, &json_in(file), &file.display().to_string());
}
