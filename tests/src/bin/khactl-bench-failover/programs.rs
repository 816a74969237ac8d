//! Which build is measured, told by its programs.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

const PROGRAMS: [&str; 3] = ["khad", "khavip", "khactl"];

/// Of each program's SHA-256, in hexadecimal: enough to tell one build from another.
const DIGITS: usize = 12;

/// A digest of khactl's programs in this directory.
pub(crate) fn digest(directory: &Path) -> anyhow::Result<String> {
    let output = Command::new("sha256sum")
        .args(PROGRAMS)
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
    fn a_build_differs_from_another_if_any_program_does() {
        let directory = tempfile::tempdir().unwrap();
        let write = |program: &str, text: &str| {
            fs::write(directory.path().join(program), text).unwrap();
        };
        for program in PROGRAMS {
            write(program, "one");
        }
        let one = digest(directory.path()).unwrap();
        for program in PROGRAMS {
            write(program, "another");
            assert_ne!(digest(directory.path()).unwrap(), one, "{program}");
            write(program, "one");
            assert_eq!(digest(directory.path()).unwrap(), one, "{program}");
        }
        fs::remove_file(directory.path().join("khad")).unwrap();
        assert!(digest(directory.path()).is_err());
    }
}
