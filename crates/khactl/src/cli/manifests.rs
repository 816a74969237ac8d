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
        /// What to read
        #[command(flatten)]
        input: ManifestsInput,
        /// Confirm that objects leave the set, or move to another namespace
        #[arg(long)]
        yes: bool,
        /// How to prune and wait
        #[command(flatten)]
        options: ManifestsOptions,
    },
    /// Show how applying would change the objects in the cluster; exits with 1 if it would
    Diff {
        /// The set's name
        name: String,
        /// What to read
        #[command(flatten)]
        input: ManifestsInput,
        /// Compare as for `apply --prune-protected`
        #[arg(long)]
        prune_protected: bool,
    },
    /// Print a set's stored objects, including the values of Secrets
    Get {
        /// The set's name
        name: String,
    },
    /// Show the sets, or the objects of one
    List {
        /// The set's name
        name: Option<String>,
    },
    /// Stop applying and pruning a set, so that manual changes stay
    Pause {
        /// The set's name
        name: String,
    },
    /// Apply and prune a paused set again
    Resume {
        /// The set's name
        name: String,
    },
    /// Delete a set and the objects that khactl created for it
    Delete {
        /// The set's name
        name: String,
        /// Leave every object in the cluster, for another tool to manage
        #[arg(long, conflicts_with = "prune_protected")]
        keep_objects: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// How to prune and wait
        #[command(flatten)]
        options: ManifestsOptions,
    },
}

/// What `apply` and `diff` share.
#[derive(Debug, Args)]
pub struct ManifestsInput {
    /// A YAML or JSON file, a directory to search recursively, or - for standard input; may be repeated
    #[arg(short, long = "file", value_name = "FILE|DIR", required = true)]
    pub files: Vec<PathBuf>,
    /// The namespace for objects that name none, instead of `default`
    #[arg(short, long, value_parser = parse_namespace)]
    pub namespace: Option<String>,
}

fn parse_namespace(text: &str) -> Result<String, &'static str> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if (1..=63).contains(&text.len()) && text.chars().all(allowed) && text.trim_matches('-') == text
    {
        Ok(text.to_owned())
    } else {
        Err("use 1 to 63 lowercase letters, digits and dashes, for example cert-manager")
    }
}

/// What `apply` and `delete` share.
#[derive(Debug, Args)]
pub struct ManifestsOptions {
    /// Also delete Namespaces, CustomResourceDefinitions and persistent volumes and claims that leave the set, with everything in them
    #[arg(long)]
    pub prune_protected: bool,
    /// Show what would happen to each object, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the objects, and only warn if the set is paused or cannot work yet
    #[arg(long)]
    pub no_wait: bool,
    /// How long to wait for the objects
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timespan::parse)]
    pub timeout: Duration,
}
