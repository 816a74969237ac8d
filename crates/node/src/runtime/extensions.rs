//! Observes what other tools have added to the host.

use std::collections::BTreeMap;

use khactl_model::nodes::{Desired, NodeConfig};
use khactl_plan::node_host::Extensions;

use super::launch;
use crate::config::Config;
use crate::{chaining, crictl, drop_ins, handlers, pod_addresses};

pub(super) fn observe(
    config: &Config,
    desired: &Desired,
    active: &NodeConfig,
    files: &[drop_ins::File],
) -> Extensions {
    let mut found = Extensions {
        drop_ins: files.iter().map(|file| file.fact.clone()).collect(),
        ..Extensions::default()
    };
    if active.standard_paths().is_none() {
        let paths = drop_ins::paths(config);
        found.unused_drop_in = paths.first().map(|path| path.display().to_string());
    }
    if let Some(spec) = &active.containerd {
        found.lacking = handlers::lacking(config, spec, &launch::path_variable(config));
    }
    if chaining::is_on(desired, active) {
        found.foreign_cni_file = chaining::preceding_file(config);
    } else {
        found.has_unused_cni_list = !chaining::written_files(config).is_empty();
    }
    if desired.network.is_none() {
        found.outside_address = pod_addresses::first_outside(config, &desired.pod_cidrs);
    }
    found
}

/// The desired contents of the missing or outdated files at standard paths.
pub(super) fn stale_files(
    config: &Config,
    desired: &Desired,
    active: &NodeConfig,
) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    if chaining::is_on(desired, active) {
        files = chaining::stale_files(config);
    }
    if active.standard_paths() == Some(true) {
        files.extend(crictl::missing_file(config));
    }
    files
}
