//! Faults that leave a host half working, and the lab's record of them: `/run/khactl-lab/<lab>/impairments.json`.
//!
//! The switch applies the faults of the network, so they last through a power cut. The others end when their host shuts down.

mod network;
mod rules;

use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::error::{LabError, Result};
use crate::layout::HostLayout;
use crate::switch::Switch;

/// What is wrong with a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", content = "value", rename_all = "kebab-case")]
pub enum Fault {
    /// IP packets of more bytes than this are dropped, without an ICMP error.
    Mtu(u16),
    /// This percentage of the packets is dropped, in each direction.
    Loss(u8),
    /// A round trip takes this many milliseconds longer.
    Delay(u16),
    /// TCP and UDP packets from and to this port are dropped.
    BlockedPort(u16),
    /// The host and the client, which acts as its gateway, cannot reach each other.
    LostGateway,
    /// A synchronous write takes about 100 ms.
    SlowDisk,
    /// No write to the disk completes.
    StuckDisk,
    /// khad, etcd and the Kubernetes components run for about a tenth of the time.
    SlowCpu,
    /// The same for the API server alone, with longer stalls.
    SlowApiServer,
}

impl Fault {
    /// Whether the switch applies it.
    pub fn is_of_network(self) -> bool {
        self.has_direction() || self == Self::LostGateway
    }

    pub(crate) fn is_of_disk(self) -> bool {
        matches!(self, Self::SlowDisk | Self::StuckDisk)
    }

    fn has_direction(self) -> bool {
        matches!(
            self,
            Self::Mtu(_) | Self::Loss(_) | Self::Delay(_) | Self::BlockedPort(_)
        )
    }

    /// The fault on this host. One of the network affects all its links, in both directions.
    pub fn on(self, host: &str) -> Impairment {
        Impairment {
            host: host.to_owned(),
            fault: self,
            peer: None,
            one_way: false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mtu(bytes) => write!(f, "loses packets larger than {bytes} bytes"),
            Self::Loss(percent) => write!(f, "loses {percent} % of the packets"),
            Self::Delay(ms) => write!(f, "has a delay of {ms} ms"),
            Self::BlockedPort(port) => write!(f, "has port {port} blocked"),
            Self::LostGateway => f.write_str("has lost its gateway, the client"),
            Self::SlowDisk => f.write_str("has a slow disk"),
            Self::StuckDisk => f.write_str("has a stuck disk"),
            Self::SlowCpu => f.write_str("has a slow CPU"),
            Self::SlowApiServer => f.write_str("has a slow API server"),
        }
    }
}

/// A fault on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    pub host: String,
    #[serde(flatten)]
    pub fault: Fault,
    /// Only the link to this host is affected.
    pub peer: Option<String>,
    /// Only the packets that `host` sends are affected.
    pub one_way: bool,
}

impl Impairment {
    /// The same on the link to one other host only.
    #[must_use]
    pub fn toward(mut self, peer: &str) -> Self {
        self.peer = Some(peer.to_owned());
        self
    }

    /// Why no lab of this kind can apply it.
    pub(crate) fn obstacle(&self, routed: bool) -> Option<&'static str> {
        if !self.fault.has_direction() && (self.peer.is_some() || self.one_way) {
            Some("this fault has no peer and no direction")
        } else if self.peer.as_ref() == Some(&self.host) {
            Some("a link needs two different hosts")
        } else if self.fault == Fault::LostGateway && routed {
            Some("in a routed lab, the gateway also leads to the other hosts; use `khactl lab cut`")
        } else if self.fault == Fault::LostGateway && self.host == crate::CLIENT {
            Some("the client is the gateway")
        } else {
            None
        }
    }

    /// Whether it takes the place of an earlier one, such as another rate of loss on the same link.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        let same_kind = match (self.fault, earlier.fault) {
            (Fault::BlockedPort(one), Fault::BlockedPort(other)) => one == other,
            (one, other) if one.is_of_disk() => other.is_of_disk(),
            (one, other) => std::mem::discriminant(&one) == std::mem::discriminant(&other),
        };
        same_kind && self.host == earlier.host && self.peer == earlier.peer
    }

    pub(crate) fn touches(&self, host: &str) -> bool {
        self.host == host || self.peer.as_deref() == Some(host)
    }
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.host, self.fault)?;
        if let Some(peer) = &self.peer {
            write!(f, " on the link to {peer}")?;
        }
        if self.one_way {
            f.write_str(", outbound only")?;
        }
        Ok(())
    }
}

/// The impairments of one lab.
#[derive(Debug)]
pub(crate) struct Impairments {
    state_dir: PathBuf,
    switch: Switch,
    hosts: Vec<HostLayout>,
}

impl Impairments {
    pub(crate) fn new(state_dir: &Path, switch: &Switch, hosts: &[HostLayout]) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            switch: switch.clone(),
            hosts: hosts.to_vec(),
        }
    }

    pub(crate) fn all(&self) -> Result<Vec<Impairment>> {
        let path = self.file();
        let text = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.map_err(LabError::file("read", &path))?,
        };
        serde_json::from_slice(&text).map_err(|source| LabError::State { path, source })
    }

    /// Changes the record, and the switch with it. If the switch refuses the change, both stay as they were.
    pub(crate) fn change(&self, edit: impl FnOnce(&mut Vec<Impairment>)) -> Result<()> {
        let _lock = self.lock()?;
        let before = self.all()?;
        let mut after = before.clone();
        edit(&mut after);
        if after == before {
            return Ok(());
        }
        let (old, new) = (of_network(&before), of_network(&after));
        if old != new
            && let Err(error) = self.apply(&new)
        {
            // The first error is the cause.
            let _ = self.apply(&old);
            return Err(error);
        }
        let path = self.file();
        let fresh = path.with_extension("new");
        let text = serde_json::to_vec(&after).map_err(|source| LabError::State {
            path: path.clone(),
            source,
        })?;
        fs::write(&fresh, text).map_err(LabError::file("write", &fresh))?;
        fs::rename(&fresh, &path).map_err(LabError::file("name", &path))
    }

    /// Extends the faults of the network to a port that has just been plugged in.
    pub(crate) fn reapply(&self) -> Result<()> {
        let _lock = self.lock()?;
        let faults = of_network(&self.all()?);
        if faults.is_empty() {
            return Ok(());
        }
        self.apply(&faults)
    }

    fn apply(&self, faults: &[Impairment]) -> Result<()> {
        network::apply(&self.switch, &self.hosts, faults)
    }

    fn lock(&self) -> Result<File> {
        let locked = File::open(&self.state_dir).and_then(|directory| {
            flock(&directory, FlockOperation::LockExclusive)?;
            Ok(directory)
        });
        locked.map_err(LabError::file("lock", &self.state_dir))
    }

    fn file(&self) -> PathBuf {
        self.state_dir.join("impairments.json")
    }
}

fn of_network(all: &[Impairment]) -> Vec<Impairment> {
    let faults = all.iter().filter(|found| found.fault.is_of_network());
    faults.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_reads_back_as_it_was_written() {
        let all = [
            Fault::Mtu(1450).on("cp1").toward("cp2"),
            Fault::SlowCpu.on("cp2"),
        ];
        let text = serde_json::to_string(&all).unwrap();
        assert!(text.contains(r#""fault":"mtu","value":1450"#), "{text}");
        assert_eq!(serde_json::from_str::<Vec<Impairment>>(&text).unwrap(), all);
    }

    #[test]
    fn a_fault_replaces_one_of_its_kind_in_the_same_place() {
        let loss = Fault::Loss(10).on("cp1");
        assert!(Fault::Loss(30).on("cp1").replaces(&loss));
        assert!(!Fault::Loss(30).on("cp1").toward("cp2").replaces(&loss));
        assert!(!Fault::Delay(30).on("cp1").replaces(&loss));
        assert!(
            Fault::StuckDisk
                .on("cp1")
                .replaces(&Fault::SlowDisk.on("cp1"))
        );
        assert!(
            !Fault::BlockedPort(1)
                .on("cp1")
                .replaces(&Fault::BlockedPort(2).on("cp1"))
        );
    }

    #[test]
    fn impossible_combinations_are_refused() {
        assert!(
            Fault::SlowDisk
                .on("cp1")
                .toward("cp2")
                .obstacle(false)
                .is_some()
        );
        assert!(
            Fault::Loss(5)
                .on("cp1")
                .toward("cp1")
                .obstacle(false)
                .is_some()
        );
        assert!(Fault::LostGateway.on("cp1").obstacle(true).is_some());
        assert_eq!(Fault::LostGateway.on("cp1").obstacle(false), None);
    }
}
