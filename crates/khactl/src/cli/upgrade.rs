//! `khactl upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::timespan;

/// `khactl upgrade …`
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Check an upgrade of Kubernetes and etcd and show its steps, without changing anything
    Plan(UpgradeTarget),
    /// Upgrade Kubernetes and etcd, one host at a time; rerun to follow an upgrade in progress
    Apply {
        /// What to upgrade to
        #[command(flatten)]
        target: UpgradeTarget,
        /// How to run it
        #[command(flatten)]
        args: UpgradeArgs,
    },
    /// Return to the previous binaries, without a restore
    Rollback(UpgradeArgs),
    /// Stop emulating the previous minor version; this cannot be undone
    Finalize {
        /// Proceed even if clients have used APIs that the new version removes
        #[arg(long)]
        allow_removed_apis: bool,
        /// How to run it
        #[command(flatten)]
        args: UpgradeArgs,
    },
    /// Raise the cluster's feature level once every host runs the new khad; khad cannot be downgraded afterwards
    Features {
        /// Check that every host supports the level, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// What `khactl upgrade plan` and `apply` upgrade to.
#[derive(Debug, Args)]
pub struct UpgradeTarget {
    /// The directory of the new bundle on this host; the other hosts fetch it
    #[arg(long, value_name = "DIR")]
    pub bundle: PathBuf,
    /// The directory of the new node bundle; by default, the one of the same version beside the new bundle
    #[arg(long, value_name = "DIR")]
    pub node_bundle: Option<PathBuf>,
    /// The new node bundle of a pool that has its own; repeat it for each pool
    #[arg(long, value_name = "POOL=DIR", value_parser = pool_bundle)]
    pub pool_bundle: Vec<(String, PathBuf)>,
    /// Run a new minor version without emulating the previous one; this cannot be rolled back
    #[arg(long)]
    pub no_emulation: bool,
    /// Proceed even if clients have used APIs that the new version removes
    #[arg(long)]
    pub allow_removed_apis: bool,
}

/// `khactl upgrade apply`, `rollback` and `finalize`
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,
    /// How long to wait for completion
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = timespan::parse)]
    pub timeout: Duration,
}

fn pool_bundle(text: &str) -> Result<(String, PathBuf), String> {
    text.split_once('=')
        .filter(|(pool, directory)| !pool.is_empty() && !directory.is_empty())
        .map(|(pool, directory)| (pool.to_owned(), directory.into()))
        .ok_or_else(|| "write POOL=DIR".to_owned())
}
