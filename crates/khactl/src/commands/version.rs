//! `khactl version`. It needs no agent; `khactl status` shows the agents' versions.

use serde::Serialize;

use crate::cli::{DEFAULT_ETCD, DEFAULT_KUBERNETES};
use crate::failure::Failure;
use crate::output::Output;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize)]
struct Shown {
    version: &'static str,
    arch: &'static str,
    default_kubernetes: &'static str,
    default_etcd: &'static str,
}

pub(super) fn run(output: Output) -> Result<(), Failure> {
    let arch = khactl_bundle::host_arch();
    let shown = Shown {
        version: VERSION,
        arch,
        default_kubernetes: DEFAULT_KUBERNETES,
        default_etcd: DEFAULT_ETCD,
    };
    output.show(&shown, || {
        format!(
            "khactl {VERSION} ({arch})\n\
             default for new clusters: Kubernetes {DEFAULT_KUBERNETES}, etcd {DEFAULT_ETCD}"
        )
    })
}
