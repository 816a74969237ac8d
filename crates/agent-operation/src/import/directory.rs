//! kubeadm's directory, or a copy of it. Files elsewhere are read from this host.

use khactl_errors::chain;
use khactl_pki::CertFacts;
use khactl_plan::spec::kubeadm::{DIRECTORY, Source};
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Directory<'a>(pub &'a Path);

impl Directory<'_> {
    fn locate(&self, path: &str) -> PathBuf {
        let path = Path::new(path);
        self.0.join(path.strip_prefix(DIRECTORY).unwrap_or(path))
    }
}

impl Source for Directory<'_> {
    fn read(&self, path: &str) -> Result<String, String> {
        let path = self.locate(path);
        let failed = |error: std::io::Error| format!("{}: {error}", path.display());
        let found = path.metadata().map_err(failed)?;
        // Reading a pipe could block.
        if !found.is_file() || found.len() > FILE_BYTES_MAX {
            return Err(format!("{} is not a file of at most 1 MiB", path.display()));
        }
        std::fs::read_to_string(&path).map_err(failed)
    }

    fn list(&self, path: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.locate(path))
            .into_iter()
            .flatten()
            .flatten();
        let mut paths: Vec<_> = entries
            .map(|entry| format!("{path}/{}", entry.file_name().to_string_lossy()))
            .collect();
        paths.sort();
        paths
    }

    fn certificate_names(&self, path: &str) -> Result<Vec<String>, String> {
        let facts = CertFacts::from_pem(&self.read(path)?);
        facts
            .map(|facts| facts.sans)
            .map_err(|error| format!("{path}: {}", chain(&error)))
    }
}
