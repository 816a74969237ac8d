//! Reads the files of `khactl manifests apply` into one package.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use khactl_errors::codes;
use khactl_kube::manifest::{self, Collector, Package};

use super::APPLY;
use crate::failure::Failure;

/// Anything larger is another file, given by mistake.
const FILE_BYTES_MAX: u64 = 256 << 20;
const ERRORS_SHOWN: usize = 20;

pub(super) fn read(paths: &[PathBuf]) -> Result<Package, Failure> {
    let mut collector = Collector::default();
    for path in paths {
        if path.as_os_str() == "-" {
            let name = "standard input";
            let bytes =
                content(io::stdin().lock()).map_err(|error| unreadable(Path::new(name), &error))?;
            collector.read(name, &bytes);
            continue;
        }
        for file in manifest::files(path).map_err(|(path, error)| unreadable(&path, &error))? {
            let bytes = std::fs::File::open(&file).and_then(content);
            let bytes = bytes.map_err(|error| unreadable(&file, &error))?;
            collector.read(&file.to_string_lossy(), &bytes);
        }
    }
    let objects = collector.finish().map_err(|errors| {
        let mut lines: Vec<_> = errors
            .iter()
            .take(ERRORS_SHOWN)
            .map(ToString::to_string)
            .collect();
        if errors.len() > ERRORS_SHOWN {
            lines.push(format!("and {} more", errors.len() - ERRORS_SHOWN));
        }
        Failure::new(
            codes::MANIFEST_INVALID,
            APPLY,
            lines.join("\n"),
            "correct the manifests; nothing was changed",
        )
    })?;
    // A pipe whose producer failed must not prune the whole set.
    if objects.is_empty() {
        return Err(Failure::new(
            codes::MANIFEST_INVALID,
            APPLY,
            "the input holds no objects",
            "check the path: a directory is searched for .yaml, .yml and .json; `khactl manifests delete` removes a set",
        ));
    }
    Package::new(objects).map_err(|error| {
        Failure::new(
            codes::SET_TOO_LARGE,
            APPLY,
            error.to_string(),
            "split it into several sets",
        )
    })
}

fn content(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if reader.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("it is larger than 256 MiB"));
    }
    Ok(bytes)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let advice = if path.to_string_lossy().contains("://") {
        "download it first, or pipe it to `-f -`"
    } else {
        "check the path and its permissions; nothing was changed"
    };
    Failure::new(
        codes::MANIFEST_UNREADABLE,
        APPLY,
        format!("{}: {error}", path.display()),
        advice,
    )
}
