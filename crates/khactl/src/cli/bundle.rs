//! Bundles.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `khactl bundle …`
#[derive(Debug, Subcommand)]
pub enum BundleCommand {
    /// Download Kubernetes and etcd binaries and create a bundle; rerun to resume
    Create(BundleCreateArgs),
    /// Install a bundle on this host; the other hosts fetch it from here
    Import(BundleImportArgs),
    /// List the bundles on this host
    List {
        /// The directory that contains the bundles
        #[arg(long, value_name = "DIR", default_value = BUNDLES)]
        store: PathBuf,
    },
}

/// The default bundle store.
pub(super) const BUNDLES: &str = "/var/lib/khactl/bundles";

/// `khactl bundle create`
#[derive(Debug, Args)]
pub struct BundleCreateArgs {
    /// The Kubernetes version, for example v1.34.3
    #[arg(long, value_name = "VERSION")]
    pub kubernetes: String,
    /// The etcd version, for example v3.5.30
    #[arg(long, value_name = "VERSION")]
    pub etcd: String,
    /// A directory of binaries, or a mirror with the upstream layout [default: upstream]
    #[arg(long, value_name = "DIR|URL")]
    pub from: Option<String>,
    /// The CPU architecture
    #[arg(long, value_name = "ARCH", default_value = "amd64")]
    pub arch: String,
    /// The output file, or a directory in which to create a file named with the digest
    #[arg(long, value_name = "FILE", default_value = ".")]
    pub out: PathBuf,
}

/// `khactl bundle import`
#[derive(Debug, Args)]
pub struct BundleImportArgs {
    /// A bundle file from `khactl bundle create`
    pub file: PathBuf,
    /// Reject the bundle unless it has this digest
    #[arg(long, value_name = "SHA256")]
    pub digest: Option<String>,
    /// The name of the bundle's directory [default: the Kubernetes version]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// The directory that contains the bundles
    #[arg(long, value_name = "DIR", default_value = BUNDLES)]
    pub store: PathBuf,
}
