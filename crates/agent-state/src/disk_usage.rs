//! The size of what a host keeps, for the advisories that name it.

use std::path::Path;

/// The size of the files below a directory. Links are not followed, and what cannot be read does not count.
pub fn bytes_in(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    entries.map(bytes).sum()
}

/// A directory with its size, such as `/var/lib/khactl/raft/damaged (3 MiB)`.
pub fn with_size(directory: &Path) -> String {
    let mib = bytes_in(directory).div_ceil(1 << 20);
    format!("{} ({mib} MiB)", directory.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_at_every_depth_and_behind_no_link() {
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().join("wal");
        std::fs::create_dir(&below).unwrap();
        std::fs::write(below.join("0.wal"), vec![0; 2 << 20]).unwrap();
        std::os::unix::fs::symlink(&below, directory.path().join("link")).unwrap();
        assert!(with_size(directory.path()).ends_with(" (3 MiB)"));
    }
}
