//! Files that the command line names: small ones are read here, large ones by the agent.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use khactl_errors::{chain, codes};

use crate::failure::Failure;

/// Far more than keys or CA certificates need; guards against a wrong file name.
const BYTES_MAX: usize = 1 << 20;
/// The advice for a file that cannot be opened or read.
pub(super) const CHECK_PATH: &str = "check the path and its permissions";
/// The advice for a file whose content cannot be right.
pub(super) const CHECK_CONTENT: &str = "check that this is the right file";

/// The text of a file, or of standard input if the path is `-`.
pub(super) fn text(path: &Path) -> Result<String, Failure> {
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(|error| unreadable(path, chain(&error)))?)
    };
    let mut bytes = Vec::new();
    source
        .take(BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| unreadable(path, chain(&error)))?;
    if bytes.len() > BYTES_MAX {
        return Err(unusable(path, "it is larger than 1 MiB"));
    }
    let text =
        khactl_model::text::decode(&bytes).map_err(|error| unusable(path, &error.to_string()))?;
    // The agent would treat an empty field as an omitted option.
    if text.trim().is_empty() {
        return Err(unusable(path, "it is empty"));
    }
    Ok(text)
}

/// Canonicalizes an existing path, because the agent has a different working directory.
pub(super) fn absolute(path: &Path) -> Result<String, Failure> {
    path.canonicalize()
        .map_err(|error| unreadable(path, chain(&error)))?
        .into_os_string()
        .into_string()
        .map_err(|_| unreadable(path, "its name is not UTF-8"))
}

pub(super) fn unreadable(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::new(
        codes::INPUT_FILE_UNUSABLE,
        format!("read {}", path.display()),
        cause,
        CHECK_PATH,
    )
}

fn unusable(path: &Path, cause: &str) -> Failure {
    Failure {
        advice: CHECK_CONTENT.into(),
        ..unreadable(path, cause)
    }
}
