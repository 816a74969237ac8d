//! Manifests.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::timespan;

/// `khactl manifests …`
#[derive(Debug, Subcommand)]
pub enum ManifestsCommand {
    /// Store objects as a set that the leader keeps applied; objects that leave the set are pruned
    Apply {
        /// The set's name, for example metrics-server
        name: String,
        /// A YAML or JSON file, a directory to search recursively, or - for standard input; may be repeated
        #[arg(short, long = "file", value_name = "FILE|DIR", required = true)]
        files: Vec<PathBuf>,
        /// How to prune and wait
        #[command(flatten)]
        options: ManifestsOptions,
    },
    /// Show the sets, or the objects of one
    List {
        /// The set's name
        name: Option<String>,
    },
    /// Delete a set and the objects that khactl created for it
    Delete {
        /// The set's name
        name: String,
        /// How to prune and wait
        #[command(flatten)]
        options: ManifestsOptions,
    },
}

/// What `apply` and `delete` share.
#[derive(Debug, Args)]
pub struct ManifestsOptions {
    /// Also delete Namespaces, CustomResourceDefinitions and persistent volumes and claims that leave the set, with everything in them
    #[arg(long)]
    pub prune_protected: bool,
    /// Return as soon as the change is stored
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait for the objects
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}
