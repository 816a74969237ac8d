//! The observations of one fault.

use std::time::Duration;

use super::fault::Fault;

/// One fault, from before its injection until the cluster was healthy again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    pub fault: Fault,
    /// Until the fault was undone.
    pub during: Seen,
    /// From then on.
    pub after: Seen,
    /// Whether the restarted voter was back while the victim's lease was still valid; `None` if no voter was restarted.
    pub voter_in_time: Option<bool>,
    /// Descriptions of the periods in which two hosts answered for the VIP.
    pub overlaps: Vec<String>,
    /// Which hosts held the VIP, and how the client's attempts failed in each second.
    pub history: Vec<String>,
}

/// What client and oracle saw between two moments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Seen {
    /// The longest time between two answers.
    pub outage: Duration,
    /// How many tries were not answered.
    pub lost: usize,
    /// For how long two hosts answered for the VIP.
    pub two_holders: Duration,
}
