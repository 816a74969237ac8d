//! Verifies a host's certificates with openssl, and the permissions of its keys.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use khactl_lab::LabHost;

/// Panics unless every end-entity certificate below the host's `pki` chains to a CA there, and every key and its directory are
/// accessible only to their owner. Returns the number of end-entity certificates.
#[track_caller]
pub fn check_pki(host: &LabHost) -> usize {
    let pki = host.data_dir().join("pki");
    let files = files_below(&pki);
    let certificates: Vec<_> = files
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "crt"))
        .collect();
    let (cas, issued): (Vec<&PathBuf>, Vec<&PathBuf>) =
        certificates.into_iter().partition(|file| is_ca(file));
    let ca_bundle = match tempfile::NamedTempFile::new() {
        Ok(file) => file,
        Err(error) => panic!("no temporary file: {error}"),
    };
    let mut text = String::new();
    for ca in cas {
        text.push_str(&fs::read_to_string(ca).unwrap_or_default());
    }
    assert!(
        fs::write(ca_bundle.path(), text).is_ok(),
        "the disk is full"
    );
    for certificate in &issued {
        let verdict = openssl(&[
            "verify",
            "-CAfile",
            &shown(ca_bundle.path()),
            &shown(certificate),
        ]);
        assert!(verdict.ends_with(": OK\n"), "{}: {verdict}", host.name());
    }
    for file in &files {
        if holds_secret(file) {
            check_secret(file);
        }
    }
    issued.len()
}

fn check_secret(file: &Path) {
    let mode = |path: &Path| match fs::metadata(path) {
        Ok(meta) => (meta.mode() & 0o7777, meta.uid()),
        Err(error) => panic!("{}: {error}", path.display()),
    };
    let (file_mode, owner) = mode(file);
    assert_eq!(file_mode, 0o600, "mode of {}", file.display());
    let directory = file.parent().unwrap_or(file);
    let (directory_mode, directory_owner) = mode(directory);
    assert_eq!(directory_mode, 0o700, "mode of {}", directory.display());
    assert_eq!(owner, directory_owner, "owner of {}", file.display());
    let of_root = ["khad", "khavip"].map(Some);
    let component = directory.file_name().and_then(|name| name.to_str());
    assert_eq!(
        owner == 0,
        of_root.contains(&component),
        "{} belongs to user {owner}",
        file.display()
    );
}

/// A key in PEM, whatever the file's name, or khactl's own sealing key.
fn holds_secret(file: &Path) -> bool {
    let bytes = fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes).contains("PRIVATE KEY")
        || file.extension().is_some_and(|extension| extension == "key")
}

fn is_ca(certificate: &Path) -> bool {
    openssl(&["x509", "-noout", "-text", "-in", &shown(certificate)]).contains("CA:TRUE")
}

fn openssl(arguments: &[&str]) -> String {
    match Command::new("openssl").args(arguments).output() {
        Ok(output) => format!(
            "{}{}",
            String::from_utf8_lossy(&output.stderr),
            String::from_utf8_lossy(&output.stdout)
        ),
        Err(error) => panic!("cannot run openssl: {error}"),
    }
}

fn shown(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) => panic!("cannot read {}: {error}", directory.display()),
    };
    let mut files = Vec::new();
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}
