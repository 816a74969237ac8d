//! Identifies the measured build by its binaries.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

const BINARIES: [&str; 3] = ["khad", "khavip", "khactl"];

/// How many hexadecimal digits of each binary's SHA-256 are used.
const DIGITS: usize = 12;

/// A digest of khactl's binaries in this directory.
pub(crate) fn digest(directory: &Path) -> anyhow::Result<String> {
    let output = Command::new("sha256sum")
        .args(BINARIES)
        .current_dir(directory)
        .output()
        .context("cannot run sha256sum")?;
    ensure!(
        output.status.success(),
        "no digest of the programs: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let printed = String::from_utf8_lossy(&output.stdout);
    let digests: Vec<_> = printed
        .lines()
        .map(|line| line.get(..DIGITS).unwrap_or(line))
        .collect();
    Ok(digests.join("-"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_digest_changes_with_any_binary() {
        let directory = tempfile::tempdir().unwrap();
        let write = |binary: &str, text: &str| {
            fs::write(directory.path().join(binary), text).unwrap();
        };
        for binary in BINARIES {
            write(binary, "one");
        }
        let one = digest(directory.path()).unwrap();
        for binary in BINARIES {
            write(binary, "another");
            assert_ne!(digest(directory.path()).unwrap(), one, "{binary}");
            write(binary, "one");
            assert_eq!(digest(directory.path()).unwrap(), one, "{binary}");
        }
        fs::remove_file(directory.path().join("khad")).unwrap();
        assert!(digest(directory.path()).is_err());
    }
}
