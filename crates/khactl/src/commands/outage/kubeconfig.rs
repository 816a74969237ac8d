//! Reads the kubeconfig of a measuring client.

use std::path::Path;

use khactl_errors::{chain, codes};
pub(crate) use khactl_kube::kubeconfig::{Access, parse};

use crate::failure::Failure;

pub fn read(path: &Path) -> Result<Access, Failure> {
    let unusable = |cause: String| {
        Failure::new(
            codes::LAB_KUBECONFIG_INVALID,
            format!("read {}", path.display()),
            cause,
            "create a new one with `khactl kubeconfig`",
        )
    };
    let text = crate::small_file::read_to_string(path).map_err(|error| unusable(chain(&error)))?;
    parse(&text).map_err(unusable)
}
