//! The node bundle of the lab, which `fetch.sh` assembles.

use std::path::PathBuf;

use super::NodeBinaries;
use crate::error::Result;

impl NodeBinaries {
    /// The directory `nodes-VERSION`: an unpacked node bundle with all lab images. Fetches the binaries unless they are cached.
    pub fn node_bundle(&self) -> Result<PathBuf> {
        let name = format!("nodes-{}", self.version);
        Ok(self.clone().fetch()?.join(name))
    }
}
