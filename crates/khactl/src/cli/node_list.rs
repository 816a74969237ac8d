//! Arguments of `node`.

use clap::Subcommand;

/// `khactl node`
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes that khactl runs, with their states and versions
    List,
}
