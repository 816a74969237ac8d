//! The encryption configuration that khad writes: with khactl's own keys, or after a restore a copy of the operator's. Both have
//! the keys of a restored backup too.

use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, Key, READ_KEYS};

use super::wanted::{File, Pair, SECRET};
use crate::digest::sha256_hex;
use crate::effect::Content;
use crate::host::cx::{Cx, Paths};
use crate::spec::encryption;

/// The copy's path. It depends on the original's, so that naming another file still restarts the API server.
pub(crate) fn path(spec: &ValidSpec, state: &ClusterState, paths: &Paths) -> Option<String> {
    if !state.secrets.contains_key(READ_KEYS) && !state.manages_encryption() {
        return None;
    }
    let digest = sha256_hex(original(spec).unwrap_or_default().as_bytes());
    let directory = paths.pki(ComponentName::KubeApiserver.as_str());
    Some(format!("{directory}/encryption-{digest:.8}.yaml"))
}

pub(super) fn watched(spec: &ValidSpec, state: &ClusterState, paths: &Paths) -> Vec<String> {
    let Some(copy) = path(spec, state, paths) else {
        return Vec::new();
    };
    [stamp_path(&copy), copy]
        .into_iter()
        .chain(original(spec))
        .collect()
}

/// The copy and its content. The stamp file shows only that an input has changed, and not that the copy is damaged.
pub(super) fn sealed(
    spec: &ValidSpec,
    state: &ClusterState,
    paths: &Paths,
) -> Option<(String, Content)> {
    path(spec, state, paths).map(|copy| (copy, Content::WithReadKeys(original(spec))))
}

/// The copy, and a stamp file with the digests of its inputs.
pub(super) fn pair(cx: &Cx<'_>) -> Option<Pair> {
    let copy = path(cx.spec, cx.state, cx.paths).filter(|_| cx.serves_api())?;
    let original = original(cx.spec);
    let found = original.as_ref().and_then(|path| cx.facts.files.get(path));
    let [next, previous] = Key::Encryption.slots();
    let names = [READ_KEYS, Key::Encryption.name(), &next, &previous];
    let digests = names.map(|name| {
        cx.state
            .secrets
            .get(name)
            .map_or_else(String::new, |key| sha256_hex(&key.sealed))
    });
    let keys = digests.join(" ");
    let stamp = format!("{} {keys}\n", found.map_or("-", |file| &file.sha256));
    let file = |path, content| File {
        path,
        mode: SECRET,
        owner: ComponentName::KubeApiserver.user(),
        content,
    };
    Some(Pair {
        public: file(stamp_path(&copy), Content::Text(stamp)),
        private: file(copy, Content::WithReadKeys(original)),
    })
}

fn original(spec: &ValidSpec) -> Option<String> {
    let named = spec
        .control_plane
        .api_server
        .extra_args
        .get(encryption::FLAG);
    named.filter(|path| !path.is_empty()).cloned()
}

fn stamp_path(copy: &str) -> String {
    format!("{copy}.stamp")
}
