//! Arguments of `trash`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

/// `khactl trash`
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List the deleted local volumes that the nodes still hold
    List(TrashScope),
    /// Permanently delete volumes from the trash
    Purge(TrashPurgeArgs),
}

/// Which volumes a command concerns.
#[derive(Debug, Args)]
pub struct TrashScope {
    /// Only this node; on the node itself, this needs no control plane
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub node: Option<String>,
    /// The volumes that are not in the trash; purging one needs a disk that is short of space
    #[arg(long)]
    pub live: bool,
}

/// `khactl trash purge`
#[derive(Debug, Args)]
pub struct TrashPurgeArgs {
    /// The name of a PersistentVolume, or NAMESPACE/CLAIM for every volume of that claim
    #[arg(value_name = "VOLUME", required_unless_present = "all")]
    pub volumes: Vec<String>,
    /// Empty the trash
    #[arg(long, conflicts_with_all = ["volumes", "live"])]
    pub all: bool,
    #[command(flatten)]
    pub scope: TrashScope,
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
}
