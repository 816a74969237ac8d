//! This host's copies of `spec.files`. They are in each component's private directory, so removal and reset delete them.

use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{Host, Role};

use super::exists_with;
use super::wanted::{PRIVATE_DIRECTORY, SECRET};
use crate::effect::{Content, Effect};
use crate::host::cx::{Cx, Paths};
use crate::spec::spec_files::directory;

fn components(host: &Host) -> impl Iterator<Item = ComponentName> {
    let all = ComponentName::ALL
        .into_iter()
        .filter(|name| name.user().is_some());
    all.filter(|name| host.role == Role::ControlPlane || *name == ComponentName::Etcd)
}

/// The directories whose files the facts must list.
pub(super) fn listed(host: &Host, paths: &Paths) -> Vec<String> {
    components(host)
        .map(|name| directory(&paths.data, name))
        .collect()
}

/// Writes the files that are missing or differ from the spec.
pub(super) fn writes(cx: &Cx<'_>) -> Vec<Effect> {
    let mut effects = Vec::new();
    for component in components(cx.host) {
        let (directory, owner) = (directory(&cx.paths.data, component), component.user());
        if has_files(cx.spec, component) && !exists_with(cx, &directory, PRIVATE_DIRECTORY, owner) {
            effects.push(Effect::EnsureDirectory {
                path: directory.clone(),
                mode: PRIVATE_DIRECTORY,
                owner,
            });
        }
        for (name, file) in cx.spec.files_of(component) {
            let path = format!("{directory}/{name}");
            if !exists_with(cx, &path, SECRET, owner) || cx.facts.files[&path].sha256 != file.sha256
            {
                effects.push(Effect::WriteFile {
                    path,
                    mode: SECRET,
                    owner,
                    content: Content::SpecFile(file.secret_name()),
                });
            }
        }
    }
    effects
}

/// Deletes the files that the spec no longer has.
pub(super) fn removals(cx: &Cx<'_>) -> Vec<Effect> {
    let mut effects = Vec::new();
    for component in components(cx.host) {
        let prefix = directory(&cx.paths.data, component) + "/";
        let is_stale = |path: &&String| {
            path.strip_prefix(&prefix)
                .is_some_and(|found| cx.spec.files_of(component).all(|(name, _)| name != found))
        };
        let stale = cx
            .facts
            .files
            .range(prefix.clone()..)
            .map(|(path, _)| path)
            .take_while(|path| path.starts_with(&prefix))
            .filter(is_stale);
        effects.extend(stale.map(|path| Effect::RemoveFile { path: path.clone() }));
    }
    effects
}

fn has_files(spec: &ValidSpec, component: ComponentName) -> bool {
    spec.files_of(component).next().is_some()
}
