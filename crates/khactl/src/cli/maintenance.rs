//! `khactl repair` and `khactl etcd`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::TransferArgs;
use crate::timespan;

/// `khactl repair`
#[derive(Debug, Args)]
pub struct RepairArgs {
    /// The damaged host
    pub host: String,
    /// Rebuild its etcd member even if no damage was found
    #[arg(long)]
    pub force: bool,
    /// How long to wait for completion
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl etcd`
#[derive(Debug, Subcommand)]
pub enum EtcdCommand {
    /// Show each member's role, database size and quota
    Status,
    /// Reclaim unused space, one drained member at a time, the leader last
    Defrag(DefragArgs),
    /// Move etcd's leadership to a host and wait for the move to complete
    MoveLeader(TransferArgs),
    /// List the active alarms
    Alarms {
        /// Disarm them; etcd raises an alarm again if its cause remains
        #[arg(long)]
        disarm: bool,
    },
}

/// `khactl etcd defrag`
#[derive(Debug, Args)]
pub struct DefragArgs {
    /// Defragment only this host's member
    #[arg(long)]
    pub host: Option<String>,
    /// Do not ask for confirmation if the API will be interrupted (with fewer than three members)
    #[arg(long)]
    pub yes: bool,
    /// How long to wait for completion
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = timespan::parse)]
    pub timeout: Duration,
}
