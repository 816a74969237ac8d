//! containerd has the images of the active and the desired bundle. They are pinned, because no registry may have them.

use khactl_model::nodes::NodeConfig;

use super::{Cx, Effect, Image, StoredImage};

fn of<'a>(cx: &Cx<'a>, config: Option<&NodeConfig>) -> &'a [Image] {
    let bundle = config.and_then(|config| cx.facts.bundles.get(&config.bundle_digest));
    bundle.map_or(&[], |bundle| &bundle.images)
}

/// The images of `config` that containerd lacks, if it answers. Where two bundles use one name, the active bundle decides.
fn missing<'a>(cx: &Cx<'a>, config: &NodeConfig) -> Option<Vec<&'a Image>> {
    let stored = cx.facts.store.images.as_ref()?;
    let active = of(cx, cx.facts.selection.config.as_ref());
    let lacks = |image: &&Image| {
        let own = active.iter().find(|own| own.name == image.name);
        let replaced = own.is_some_and(|own| own.archive != image.archive);
        let present = |found: &StoredImage| {
            found.name == image.name && found.archive == image.archive && found.pinned
        };
        !replaced && !stored.iter().any(present)
    };
    Some(of(cx, Some(config)).iter().filter(lacks).collect())
}

fn import(config: &NodeConfig, image: &Image) -> Effect {
    Effect::Import {
        bundle: config.bundle_digest.clone(),
        image: image.clone(),
    }
}

/// Returns whether none is missing.
pub(super) fn import_active(cx: &Cx<'_>, config: &NodeConfig, effects: &mut Vec<Effect>) -> bool {
    let missing = missing(cx, config).unwrap_or_default();
    if cx.history.imports.is_due(cx.now_ms) {
        effects.extend(missing.iter().map(|image| import(config, image)));
    }
    missing.is_empty()
}

/// Changes one image at a time, so that the processes are supervised in between.
pub(super) fn follow_wanted(cx: &Cx<'_>, effects: &mut Vec<Effect>) {
    let importing = effects
        .iter()
        .any(|one| matches!(one, Effect::Import { .. }));
    if !importing && cx.history.imports.is_due(cx.now_ms) {
        effects.extend(next_for_wanted(cx));
    }
}

fn next_for_wanted(cx: &Cx<'_>) -> Option<Effect> {
    if let Some(id) = cx.facts.store.saved_images.first() {
        return Some(Effect::ImportSaved(id.clone()));
    }
    let (wanted, selection) = (cx.desired.config.as_ref()?, &cx.facts.selection);
    cx.facts.fetched(wanted)?;
    if let Some(image) = missing(cx, wanted)?.first() {
        return Some(import(wanted, image));
    }
    let configs = [
        Some(wanted),
        selection.config.as_ref(),
        selection.previous.as_ref(),
    ];
    let mut stored = cx.facts.store.images.as_ref()?.iter();
    let unused = stored.find(|found| {
        let mut needed = configs.iter().flat_map(|config| of(cx, *config));
        !needed.any(|image| image.name == found.name)
    })?;
    Some(Effect::Unpin(unused.name.clone()))
}

pub(super) fn has_wanted(cx: &Cx<'_>) -> Option<bool> {
    let wanted = cx.desired.config.as_ref()?;
    cx.facts.fetched(wanted)?;
    Some(missing(cx, wanted)?.is_empty())
}

/// Whether any image is still to be imported or unpinned.
pub(super) fn is_pending(cx: &Cx<'_>) -> bool {
    let active = cx.facts.selection.config.as_ref();
    let missing = active.and_then(|config| missing(cx, config));
    missing.is_some_and(|images| !images.is_empty()) || next_for_wanted(cx).is_some()
}
