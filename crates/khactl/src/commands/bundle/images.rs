//! `khactl bundle images`.

use std::path::Path;

use khactl_bundle::Source;
use khactl_bundle::node::PAUSE_IMAGE;
use khactl_model::releases::Minor;
use khactl_model::spec::ClusterSpec;
use serde_json::json;

use crate::cli::Format;
use crate::commands::{check, spec_file};
use crate::failure::Failure;
use crate::output::{Output, line};

pub(super) fn run(path: &Path, output: Output) -> Result<(), Failure> {
    let (text, file) = spec_file::read(path)?;
    let spec = ClusterSpec::read_fields(&text).map_err(|problems| {
        let code = problems.code();
        Failure::new(
            code,
            "list the images",
            problems.in_file(file).to_string(),
            "correct the spec",
        )
    })?;
    let mut images = khactl_kube::builtin::images(&spec);
    if spec.nodes.is_some() || !images.is_empty() {
        let image = check::default_image(Some(&spec));
        if !images.contains(&image) {
            images.push(image);
        }
    }
    for pool in std::iter::once(None).chain(spec.pool_names().map(Some)) {
        let image = spec.for_pool(pool).and_then(|own| sandbox(&own));
        let image = image.filter(|image| !images.contains(image));
        images.extend(image);
    }
    if output.format == Format::Table {
        return images.iter().try_for_each(|image| line(image));
    }
    output.show(&json!({"images": images}), String::new)
}

/// If the node bundle is not on this machine, its kubelet is assumed to have the control plane's version.
fn sandbox(spec: &ClusterSpec) -> Option<String> {
    let bundle = Source::Directory(spec.nodes.as_ref()?.bundle.clone().into());
    let minor = if let Some(manifest) = bundle.manifest() {
        if let Some(image) = manifest.programs.get(PAUSE_IMAGE) {
            return Some(image.version.clone());
        }
        Minor::nearest_to(&manifest.kubernetes)
    } else {
        Minor::nearest(spec.control_plane.kubernetes_version?)
    };
    Some(minor.pause_image(spec.addons.repository()))
}
