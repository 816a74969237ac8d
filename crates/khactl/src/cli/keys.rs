//! `khactl certs` and `khactl encryption`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::timespan;

/// `khactl certs`
#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// List the CAs, the other keys and each host's certificates
    List,
    /// Renew every host's certificates now; only the kubelets restart
    Renew(RotationWait),
    /// Print a request for your company's CA to sign; its key stays in the cluster
    Csr {
        /// The CA that the certificate will replace
        #[arg(value_name = "NAME", value_parser = ["kubernetes"])]
        name: String,
        /// Use an RSA key of 4096 bits instead of ECDSA P-256
        #[arg(long)]
        rsa: bool,
        /// Replace the pending request and its key, instead of printing it again
        #[arg(long)]
        new_key: bool,
    },
    /// Replace CAs or other keys: trust both, switch, reissue, drop the old ones
    RotateCa {
        /// kubernetes, etcd, front-proxy, khactl-ca, service-account, lease-key, sealing-key, encryption, or all
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// For kubernetes alone: the certificate issued for `certs csr`, with its chain and root, in PEM
        #[arg(long, value_name = "FILE")]
        certificate: Option<PathBuf>,
        /// Replace a company's Kubernetes CA, or one expired CA, with a self-signed one
        #[arg(long, conflicts_with = "certificate")]
        self_signed: bool,
        /// How to run it
        #[command(flatten)]
        args: RotateArgs,
    },
    /// Continue a rotation that is waiting for confirmation
    Continue {
        /// Confirm that nothing needs the old keys any more; required at the last pause
        #[arg(long)]
        drop: bool,
        /// How long to follow it
        #[command(flatten)]
        wait: RotationWait,
    },
}

/// `khactl encryption`
#[derive(Debug, Subcommand)]
pub enum EncryptionCommand {
    /// Count the Secrets in etcd by encryption key
    Status,
    /// Replace the key, and encrypt every Secret with the new one
    Rotate(RotateArgs),
}

/// `khactl certs rotate-ca` and `khactl encryption rotate`
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Do not ask for confirmation if the API will be interrupted (with a single API server)
    #[arg(long)]
    pub yes: bool,
    /// How long to follow it
    #[command(flatten)]
    pub wait: RotationWait,
}

/// How long a command follows a rotation.
#[derive(Debug, Args)]
pub struct RotationWait {
    /// How long to wait for the operation to finish or pause
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = timespan::parse)]
    pub timeout: Duration,
}
