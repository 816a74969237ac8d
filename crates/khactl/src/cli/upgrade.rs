//! `khactl upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::{bundle::BUNDLES, new_spec};
use crate::timespan;

/// `khactl upgrade …`
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Check an upgrade of Kubernetes and etcd and show its steps, without changing the cluster
    Plan(UpgradeTarget),
    /// Upgrade Kubernetes and etcd, one host at a time; rerun to follow an upgrade in progress
    Apply {
        /// What to upgrade to
        #[command(flatten)]
        target: UpgradeTarget,
        /// Also finalize a minor upgrade, so that the nodes follow at once; this cannot be undone
        #[arg(long)]
        finalize: bool,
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
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// What `khactl upgrade plan` and `apply` upgrade to.
#[derive(Debug, Args)]
pub struct UpgradeTarget {
    /// A Kubernetes release, a minor version such as v1.36, or `stable`; missing bundles are downloaded
    #[arg(long, value_name = "VERSION", value_parser = new_spec::kubernetes, required_unless_present = "bundle")]
    pub kubernetes: Option<String>,
    /// The etcd version [default: the newest known patch release of the running minor version]
    #[arg(long, value_name = "VERSION", value_parser = new_spec::etcd)]
    pub etcd: Option<String>,
    /// A mirror with the upstream layout, or a directory of binaries [default: $KHACTL_MIRROR, or else upstream]
    #[arg(long, value_name = "DIR|URL")]
    pub from: Option<String>,
    /// The directory that contains the bundles
    #[arg(long, value_name = "DIR", default_value = BUNDLES)]
    pub store: PathBuf,
    /// Instead of --kubernetes, the directory of the new bundle on this host; the other hosts fetch it
    #[arg(long, value_name = "DIR", conflicts_with_all = ["kubernetes", "etcd", "from", "store"])]
    pub bundle: Option<PathBuf>,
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
    /// Do not try the binaries of a new minor version first
    #[arg(long)]
    pub skip_rehearsal: bool,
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

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::cli::Cli;

    #[test]
    fn the_target_is_a_version_or_a_bundle() {
        for (options, valid) in [
            ("--bundle /b", true),
            ("--kubernetes 1.34 --from /m --node-bundle /n", true),
            ("", false),
            ("--kubernetes ../b", false),
            ("--kubernetes v1.34.3 --bundle /b", false),
            ("--bundle /b --etcd 3.5.30", false),
        ] {
            let line = format!("khactl upgrade apply {options}");
            let parsed = Cli::try_parse_from(line.split_whitespace());
            assert_eq!(parsed.is_ok(), valid, "{options}");
        }
    }
}
