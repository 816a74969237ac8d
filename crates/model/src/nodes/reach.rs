//! Whether the members reach a node's kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The leader's verdict from every member's probes. Times are milliseconds of its CLOCK_BOOTTIME.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Reach {
    /// Too few members have a recent result.
    #[default]
    Unknown,
    /// The node answers at least one member.
    Answers,
    /// A majority of the voters fail to reach the node, and no member reaches it.
    Unreachable {
        since_ms: u64,
        /// It has answered a probe before, so the probes are known to work. Only such a node counts as lost.
        answered_before: bool,
    },
}

impl Reach {
    pub fn is_lost(self) -> bool {
        matches!(
            self,
            Self::Unreachable {
                answered_before: true,
                ..
            }
        )
    }
}

/// One member's probes of the nodes, by their recorded addresses. It lists only the exceptions, so it is small in a healthy cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProbes {
    pub silent: BTreeMap<IpAddr, Silence>,
    /// Those without a recent result.
    pub untested: BTreeSet<IpAddr>,
    /// More nodes are silent than it lists, so it says nothing about the others.
    pub truncated: bool,
}

impl NodeProbes {
    /// The most addresses in one report. They must fit into an observation.
    pub const LISTED_MAX: usize = 250;

    /// A node that the member does not know yet counts as reached, which prevents any action against it.
    pub fn reaches(&self, address: IpAddr) -> bool {
        !(self.truncated || self.silent.contains_key(&address) || self.untested.contains(&address))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    /// The time since the first probe of an unbroken series failed.
    pub for_ms: u64,
    /// The node has answered this agent since the agent started.
    pub answered_before: bool,
}
