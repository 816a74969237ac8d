//! A private copy of a bundle that a test may modify.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::binaries;

const MANIFEST: &str = "manifest.json";

/// A copy of the bundle in a temporary directory, at the same path on the machine and inside every host.
/// Unmodified files are hard links to the original.
#[derive(Debug)]
pub struct BundleCopy {
    directory: tempfile::TempDir,
}

impl BundleCopy {
    /// Copies the bundle under test.
    #[track_caller]
    pub fn make() -> Self {
        Self::of(&binaries::bundle())
    }

    /// Copies another bundle.
    #[track_caller]
    pub fn of(bundle: &Path) -> Self {
        let directory = or_panic(tempfile::tempdir());
        // Components run as users of their own.
        or_panic(fs::set_permissions(
            directory.path(),
            PermissionsExt::from_mode(0o755),
        ));
        for entry in or_panic(fs::read_dir(bundle)).flatten() {
            let copy = directory.path().join(entry.file_name());
            // Hard links do not work across file systems.
            if fs::hard_link(entry.path(), &copy).is_err() {
                or_panic(fs::copy(entry.path(), &copy));
            }
        }
        Self { directory }
    }

    pub fn path(&self) -> String {
        self.directory.path().to_string_lossy().into_owned()
    }

    /// Deletes a binary.
    #[track_caller]
    pub fn remove(&self, binary: &str) {
        or_panic(fs::remove_file(self.directory.path().join(binary)));
    }

    /// Replaces a binary and updates the manifest, so that the bundle still passes verification.
    #[track_caller]
    pub fn replace(&self, binary: &str, by: &Path) {
        let directory = self.directory.path();
        let file = directory.join(binary);
        or_panic(fs::remove_file(&file));
        or_panic(fs::copy(by, &file));
        or_panic(fs::set_permissions(&file, PermissionsExt::from_mode(0o755)));
        let printed = or_panic(Command::new("sha256sum").arg(&file).output()).stdout;
        let printed = String::from_utf8_lossy(&printed);
        self.edit_manifest(|manifest| {
            let entry = &mut manifest["programs"][binary];
            entry["sha256"] = json!(printed.split(' ').next());
            entry["size"] = json!(or_panic(fs::metadata(&file)).len());
        });
    }

    #[track_caller]
    pub fn edit_manifest(&self, edit: impl FnOnce(&mut Value)) {
        let path = self.directory.path().join(MANIFEST);
        let text = or_panic(fs::read_to_string(&path));
        let mut manifest: Value = or_panic(serde_json::from_str(&text).map_err(Into::into));
        edit(&mut manifest);
        or_panic(fs::remove_file(&path));
        or_panic(fs::write(&path, manifest.to_string()));
    }

    /// Changes one byte in the middle of a binary.
    #[track_caller]
    pub fn alter(&self, binary: &str) {
        let path = self.directory.path().join(binary);
        let mut bytes = or_panic(fs::read(&path));
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        // Write a new file, because the old one may be a hard link to the original.
        or_panic(fs::remove_file(&path));
        or_panic(fs::write(&path, bytes));
        let mode = or_panic(fs::metadata(binaries::bundle().join(binary))).permissions();
        or_panic(fs::set_permissions(&path, mode));
    }
}

#[track_caller]
fn or_panic<T>(result: std::io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("cannot make a copy of the bundle: {error}"),
    }
}
