//! A synchronous write like that of etcd's log, to a file without a name.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

const BLOCK: [u8; 4096] = [0; 4096];

#[derive(Debug)]
pub struct DiskProbe(File);

impl DiskProbe {
    /// The file is on the file system of `directory`, and never appears in it.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let probe = Self(rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR)?.into());
        // The first write also allocates the block.
        probe.write()?;
        Ok(probe)
    }

    /// Blocks until the disk has the data.
    pub fn write(&self) -> io::Result<()> {
        self.0.write_all_at(&BLOCK, 0)?;
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_stays_empty() {
        let directory = tempfile::tempdir().unwrap();
        let probe = DiskProbe::open(directory.path()).unwrap();
        probe.write().unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }
}
