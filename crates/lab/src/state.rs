//! The state that processes share about a lab: `/run/khactl-lab/<lab>/state.json`.
//!
//! Only the requested configuration is stored. Power states and partitions are always read from the kernel.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::binaries::Binaries;
use crate::error::{LabError, Result};
use crate::host::Power;
use crate::impair::Impairment;
use crate::layout::state_dir;
use crate::name::LabName;
use crate::processes::start_time;
use crate::routed::Routing;
use crate::switch::Cut;

/// The process that a lab must not outlive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) pid: u32,
    /// Clock ticks since boot, to detect PID reuse.
    pub(crate) start_time: u64,
}

impl Owner {
    pub(crate) fn this_process() -> Option<Self> {
        let pid = std::process::id();
        Some(Self {
            pid,
            start_time: start_time(pid)?,
        })
    }

    pub(crate) fn is_alive(self) -> bool {
        start_time(self.pid) == Some(self.start_time)
    }
}

/// The state file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LabState {
    pub(crate) name: LabName,
    pub(crate) hosts: usize,
    #[serde(default)]
    pub(crate) workers: usize,
    #[serde(default)]
    pub(crate) nodes: usize,
    #[serde(default)]
    pub(crate) routing: Option<Routing>,
    #[serde(rename = "programs")]
    pub(crate) binaries: Binaries,
    /// `None`: the lab stays up until it is taken down explicitly.
    pub(crate) owner: Option<Owner>,
}

impl LabState {
    /// Reads the state of a lab that is up.
    pub(crate) fn read(name: &LabName) -> Result<Self> {
        let path = file_of(name);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(LabError::NotUp {
                    name: name.to_string(),
                });
            }
            read => read.map_err(LabError::file("read", &path))?,
        };
        serde_json::from_slice(&text).map_err(|source| LabError::State { path, source })
    }

    /// Writes the file atomically.
    pub(crate) fn write(&self) -> Result<()> {
        let path = file_of(&self.name);
        let fresh = path.with_extension("new");
        let text = serde_json::to_vec_pretty(self).map_err(|source| LabError::State {
            path: path.clone(),
            source,
        })?;
        fs::write(&fresh, text).map_err(LabError::file("write", &fresh))?;
        fs::rename(&fresh, &path).map_err(LabError::file("name", &path))
    }
}

fn file_of(name: &LabName) -> PathBuf {
    state_dir(name).join("state.json")
}

/// One host, as `khactl lab status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HostStatus {
    /// `cp1`, … or `client`.
    pub name: String,
    pub address: Ipv4Addr,
    /// On, off or paused.
    pub power: Power,
    /// Names of its processes, sorted, without the lab's own.
    pub processes: Vec<String>,
}

/// A lab, as `khactl lab status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LabStatus {
    pub name: LabName,
    /// The control-plane hosts in order, then the workers, the nodes and the client.
    pub hosts: Vec<HostStatus>,
    /// Every direction that is cut.
    pub cuts: Vec<Cut>,
    pub impairments: Vec<Impairment>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_with_a_reused_pid_is_dead() {
        let owner = Owner::this_process().unwrap();
        assert!(owner.is_alive());
        assert!(
            !Owner {
                start_time: owner.start_time + 1,
                ..owner
            }
            .is_alive()
        );
    }

    #[test]
    fn the_state_file_reads_back_as_it_was_written() {
        let state = LabState {
            name: LabName::new("lab").unwrap(),
            hosts: 3,
            workers: 2,
            nodes: 1,
            routing: Some(Routing::default()),
            binaries: Binaries {
                bundle: Some("/b/v1.20.2".into()),
                ..Binaries::default()
            },
            owner: Some(Owner {
                pid: 7,
                start_time: 9,
            }),
        };
        let text = serde_json::to_string(&state).unwrap();
        assert_eq!(serde_json::from_str::<LabState>(&text).unwrap(), state);
        assert!(serde_json::from_str::<LabState>(&text.replace("\"lab\"", "\"../x\"")).is_err());
    }
}
