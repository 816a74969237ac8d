//! The record of the host settings that khanode has changed. A setting is recorded before it is changed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::turned_on::TurnedOn;
use crate::{Options, tools};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Undo {
    /// The original values, by path below `/proc/sys/net`.
    pub(crate) sysctls: BTreeMap<String, String>,
    /// Each zone and what was added to it, such as `port=8472/udp`.
    pub(crate) firewalld: BTreeSet<(String, String)>,
    /// Whether the NetworkPolicy add-on may have rules on this host.
    pub(crate) policy_rules: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    turned_on: Option<TurnedOn>,
}

impl Undo {
    /// Where khanode has turned forwarding on in this boot.
    pub(crate) fn turned_on(&mut self) -> &mut TurnedOn {
        let boot_id = khactl_sys::boot::id().unwrap_or_default();
        let current = TurnedOn::of_boot(self.turned_on.take(), &self.sysctls, &boot_id);
        self.turned_on.insert(current)
    }

    pub(crate) fn path(options: &Options) -> PathBuf {
        options.data_dir.join("network-undo.json")
    }

    /// `None` if khanode has not set up a network on this host.
    pub(crate) fn load(options: &Options) -> io::Result<Option<Self>> {
        let path = Self::path(options);
        match std::fs::read(&path) {
            // A damaged record must not keep the network down.
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, path = %path.display(), "the original network settings are lost");
                Self::default()
            }))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(tools::context(&path.to_string_lossy())(error)),
        }
    }

    pub(crate) fn update(options: &Options, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let mut undo = Self::load(options)?.unwrap_or_default();
        change(&mut undo);
        tools::write_file(&Self::path(options), &serde_json::to_string(&undo)?).map(drop)
    }
}

#[cfg(test)]
#[path = "../../agent/tests/released/fixture.rs"]
mod fixture;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_the_released_versions_are_read_whole() {
        for commit in ["82c9cdbb", "161d3b75"] {
            let root = fixture::unpack(commit);
            let options = Options {
                data_dir: root.path().join("node"),
                nested: true,
            };
            let undo = Undo::load(&options).unwrap().unwrap();
            fixture::assert_lossless(&undo, &Undo::path(&options));
        }
    }
}
