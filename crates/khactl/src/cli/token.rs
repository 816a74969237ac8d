//! Tokens.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::timespan;

/// `khactl token …`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token; it is shown only once
    Create(TokenCreateArgs),
    /// Show all tokens, without their secrets
    List,
    /// Revoke a token
    Revoke {
        /// The token ID, from `khactl token list`
        id: String,
    },
}

/// `khactl token create`
#[derive(Debug, Args)]
pub struct TokenCreateArgs {
    /// The role of the joining host
    #[arg(long, value_enum, default_value = "control-plane")]
    pub role: TokenRole,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = timespan::parse)]
    pub ttl: Duration,
    /// How many hosts may join with it, 1 by default; not for workers
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: Option<u32>,
    /// The only host that may use it; not for workers
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// The pool of `spec.nodes.pools` that the nodes join; only with `--role node`
    #[arg(long, value_name = "NAME")]
    pub pool: Option<String>,
    /// Print the full join command instead of only the token; implied for workers
    #[arg(long)]
    pub print_join_command: bool,
}

/// What a token admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    /// A full member
    ControlPlane,
    /// An agent and an etcd member, without an API server
    Witness,
    /// A Kubernetes node whose kubelet and container runtime khactl runs; needs `spec.nodes`
    Node,
    /// A Kubernetes node that runs `kubeadm join`; the token is reusable until it expires
    Worker,
}

impl TokenRole {
    /// The role's name in the agent's API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Witness => "witness",
            Self::Node => "node",
            Self::Worker => "worker",
        }
    }
}
