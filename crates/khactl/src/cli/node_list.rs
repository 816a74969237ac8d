//! Arguments of `node`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::timespan;

/// `khactl node`
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes that khactl runs, with their states and versions
    List,
    /// Move a node to another pool; it is drained if its configuration changes
    Move(super::NodeMoveArgs),
    /// Move the Pods of a node that is powered off, and free their volumes
    ///
    /// If the node is in fact running, two copies of a Pod can write to one volume. The command is refused while the node answers any
    /// member. When the node boots, it returns to service by itself, without its old Pods.
    Fence(FenceArgs),
    /// Run spec.nodes.fencing.checkCommand on every member; it switches nothing off
    CheckFencing(CheckFencingArgs),
}

/// `khactl node fence`
#[derive(Debug, Args)]
pub struct FenceArgs {
    /// The node to fence
    pub node: String,
    /// State that you have verified that the node is off
    #[arg(long, required = true)]
    pub powered_off: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// How long to wait for the deletion of the Pods
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}

/// `khactl node check-fencing`
#[derive(Debug, Args)]
pub struct CheckFencingArgs {
    /// The node to check; without it, all nodes
    pub node: Option<String>,
    /// How long to wait for the checks
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = timespan::parse)]
    pub timeout: Duration,
}
