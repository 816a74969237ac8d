//! Reads, stores and unseals the files that `spec.nodes.registries` and `spec.nodes.proxy` name.
//!
//! The secret enters the log before the spec that names it. `ChangeFiles` would do both at once, but it starts a rollout of the
//! control plane.

mod file_checks;
pub mod pull_check;

use std::io::{self, Read as _};

use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_model::command::{Command, SealedSecret};
use khactl_model::nodes::{Pulls, Secret};
use khactl_model::spec::{
    ClusterSpec, NODE_FILES_SECRET, NodeFile, NodeFileContents, NodeFileKind, ValidSpec,
};
use khactl_model::state::ClusterState;
use khactl_pki::SealingKey;
use khactl_plan::spec::spec_files;

/// For all files together. The leader sends them to every node.
const BYTES_MAX: usize = 256 * 1024;
/// It is constant, so that a repeated `init` or restore has the same spec.
const FIRST_ID: &str = "initial";
/// The end of the note about a file whose content is not the stored one.
const DIFFERS: &str = "differs from the stored content";

/// The active spec of a cluster or a backup, and the contents of its files.
pub struct Stored {
    spec: Box<ValidSpec>,
    contents: NodeFileContents,
}

impl Stored {
    pub fn of(state: &ClusterState, sealing: &SealingKey) -> Option<Self> {
        let spec = Box::new(state.readable_spec()?);
        let contents = unseal(state, sealing, &spec)?;
        Some(Self { spec, contents })
    }
}

fn unseal(
    state: &ClusterState,
    sealing: &SealingKey,
    spec: &ClusterSpec,
) -> Option<NodeFileContents> {
    let Some(name) = spec.node_files_secret() else {
        return Some(NodeFileContents::new());
    };
    serde_json::from_slice(&issue::secret(state, sealing, &name).ok()?).ok()
}

/// `None` if the files cannot be unsealed. The nodes then keep the settings that they have.
pub fn pulls(cluster: &Cluster, state: &ClusterState, spec: &ClusterSpec) -> Option<Pulls> {
    let contents = unseal(state, &cluster.sealing(), spec)?;
    Some(khactl_plan::nodes::pulls(spec, &contents))
}

/// Like [`pulls`], for a spec whose files may not be stored yet.
fn pulls_of_change(cluster: &Cluster, state: &ClusterState, spec: &ValidSpec) -> Option<Pulls> {
    let Some(json) = spec.new_node_files() else {
        return pulls(cluster, state, spec);
    };
    let contents = serde_json::from_str(&json.0).ok()?;
    Some(khactl_plan::nodes::pulls(spec, &contents))
}

/// Reads the files for an `init` or a restore, and returns notes for the operator. `stored` is from an earlier attempt, or from the
/// backup. `if_different` continues the note about a file with another content.
pub fn for_new_cluster(
    context: &str,
    spec: ValidSpec,
    stored: Option<&Stored>,
    if_different: &str,
) -> Result<(ValidSpec, Vec<String>), AgentError> {
    let (spec, mut notes) = resolve(context, spec, stored, FIRST_ID.to_owned())?;
    for note in notes.iter_mut().filter(|note| note.ends_with(DIFFERS)) {
        note.push_str(if_different);
    }
    Ok((spec, notes))
}

/// Reads the files for a change of the spec, and returns notes for the operator. A rollback uses the stored files of its revision.
pub fn for_change(
    context: &str,
    cluster: &Cluster,
    state: &ClusterState,
    next: ValidSpec,
    is_rollback: bool,
) -> Result<(ValidSpec, Vec<String>), AgentError> {
    let sealing = cluster.sealing();
    if !is_rollback {
        // A random id keeps two concurrent changes from overwriting each other's secret.
        let id = hex::encode(issue::entropy::<8>()?);
        return resolve(context, next, Stored::of(state, &sealing).as_ref(), id);
    }
    if unseal(state, &sealing, &next).is_none() {
        return Err(AgentError::new(
            codes::NODE_FILES_NOT_STORED,
            context,
            "the cluster no longer stores that revision's files of spec.nodes",
            "put the files on this host, and use `khactl config apply -f cluster.yaml`; nothing was changed",
        ));
    }
    Ok((next, Vec::new()))
}

/// Sets `filesId`: the stored one if no content has changed, and otherwise `new_id` with the contents to store.
fn resolve(
    context: &str,
    spec: ValidSpec,
    stored: Option<&Stored>,
    new_id: String,
) -> Result<(ValidSpec, Vec<String>), AgentError> {
    let (mut contents, mut notes, mut faults) = (NodeFileContents::new(), Vec::new(), Vec::new());
    let earlier = stored.map(|stored| stored.spec.node_files());
    for file in spec.node_files() {
        let field = file.field();
        let subject = format!("{field}: {}", file.path);
        let kept = stored
            .filter(|_| earlier.iter().flatten().any(|known| *known == file))
            .and_then(|stored| stored.contents.get(&field));
        match (read(file), kept) {
            (Ok(text), _) => {
                let fault = file_checks::fault(file.kind, &text.0);
                faults.extend(fault.map(|fault| format!("{subject} {fault}")));
                if kept.is_some_and(|kept| *kept != text) {
                    notes.push(format!("{subject} {DIFFERS}"));
                }
                contents.insert(field, text);
            }
            (Err(error), Some(kept)) if error.kind() == io::ErrorKind::NotFound => {
                notes.push(format!(
                    "{subject} is not on this host, so the stored content stays"
                ));
                contents.insert(field, kept.clone());
            }
            (Err(error), _) => faults.push(format!("{subject}: {error}")),
        }
    }
    if faults.is_empty() {
        faults = combined_faults(&spec, &contents);
    }
    if !faults.is_empty() {
        return Err(AgentError::new(
            codes::NODE_FILE_INVALID,
            context,
            faults.join("\n"),
            "correct the files on the member that runs this command; nothing was changed",
        ));
    }
    let spec = match stored.filter(|stored| stored.contents == contents) {
        _ if contents.is_empty() => spec.with_node_files(None, None),
        Some(stored) => {
            let section = stored.spec.nodes.as_ref();
            spec.with_node_files(section.and_then(|one| one.files_id.clone()), None)
        }
        None => {
            let json = serde_json::json!(contents).to_string();
            spec.with_node_files(Some(new_id), Some(Secret(json)))
        }
    };
    Ok((spec, notes))
}

fn read(file: NodeFile<'_>) -> io::Result<Secret> {
    // Opening anything else, such as a pipe, could block.
    if !std::fs::metadata(file.path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    let mut limited = std::fs::File::open(file.path)?.take(BYTES_MAX as u64 + 1);
    limited.read_to_end(&mut bytes)?;
    if bytes.len() > BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let mut text = khactl_model::text::decode(&bytes).map_err(io::Error::other)?;
    if file.kind == NodeFileKind::Password {
        text.truncate(text.trim_end_matches(['\r', '\n']).len());
    }
    Ok(Secret(text))
}

fn combined_faults(spec: &ClusterSpec, contents: &NodeFileContents) -> Vec<String> {
    let mut faults = Vec::new();
    for file in spec.node_files() {
        let content = |kind: NodeFileKind| contents[&kind.field(file.registry)].0.as_str();
        if file.kind == NodeFileKind::Key
            && !file_checks::is_pair(content(NodeFileKind::Certificate), content(file.kind))
        {
            faults.push(format!(
                "{}: {} is not the key of the first certificate in certFile",
                file.field(),
                file.path
            ));
        }
    }
    let bytes: usize = contents.values().map(|content| content.0.len()).sum();
    if bytes > BYTES_MAX {
        faults.push(format!(
            "the files of spec.nodes have {bytes} bytes together, and the limit is {BYTES_MAX}"
        ));
    }
    faults
}

/// The command that stores the contents that were read for `next`, unless the cluster has them. It
/// precedes the spec's command. Its name is unique, so it replaces no other contents.
pub fn store(cluster: &Cluster, next: &ValidSpec) -> Result<Option<Command>, AgentError> {
    let Some((name, json)) = next.node_files_secret().zip(next.new_node_files()) else {
        return Ok(None);
    };
    let cluster_id = &cluster.record.cluster_id;
    let secret = issue::seal(&cluster.sealing(), cluster_id, &name, json.0.as_bytes())?;
    Ok(Some(Command::SetSecret(secret)))
}

/// Deletes the contents that no recent revision needs, once `next` is active. `before` is the state that `next` was based on, which
/// lacks what a later change has stored since.
pub async fn prune(cluster: &Cluster, actor: &str, before: &ClusterState, next: &ValidSpec) {
    let kept = spec_files::kept(before, next);
    for name in before.secrets.keys() {
        if name.starts_with(NODE_FILES_SECRET) && !kept.contains(name) {
            let deleted = SealedSecret {
                name: name.clone(),
                sealed: Vec::new(),
                public_pem: String::new(),
            };
            // The next change deletes what this one could not.
            let _ = cluster.propose(actor, Command::SetSecret(deleted)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn spec(registry: &str, password_file: &Path) -> ValidSpec {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  \
             nodes: {{bundle: /n, filesId: stale, registries: {{{registry}: {{username: ann, passwordFile: '{}'}}}}}}\n",
            password_file.display()
        ))
        .unwrap()
    }

    #[test]
    fn only_a_changed_content_changes_the_spec() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("password");
        std::fs::write(&path, "c4nary\r\n").unwrap();
        let (first, _) = for_new_cluster("test", spec("a", &path), None, "").unwrap();
        assert!(!format!("{first:?}{}", first.to_yaml()).contains("c4nary"));
        let stored = Stored {
            contents: serde_json::from_str(&first.new_node_files().unwrap().0).unwrap(),
            spec: Box::new(first.clone()),
        };
        let password = &stored.contents["spec.nodes.registries.a.passwordFile"];
        assert_eq!(password.0, "c4nary");
        let apply = |registry| resolve("test", spec(registry, &path), Some(&stored), "new".into());
        assert_eq!(apply("a").unwrap(), (first.clone(), Vec::new()));

        std::fs::write(&path, "other").unwrap();
        let (changed, notes) = apply("a").unwrap();
        assert_eq!(changed.node_files_secret().unwrap(), "file/nodes/new");
        assert!(changed.new_node_files().is_some() && notes[0].contains("differs"));
        let (_, notes) = for_new_cluster("test", spec("a", &path), Some(&stored), ", so").unwrap();
        assert!(notes[0].ends_with("differs from the stored content, so"));

        std::fs::remove_file(&path).unwrap();
        let (kept, notes) = apply("a").unwrap();
        assert!(kept == first && kept.new_node_files().is_none() && notes[0].contains("stays"));
        // The stored login is not reused for another registry.
        assert_eq!(apply("b").unwrap_err().code, codes::NODE_FILE_INVALID);
    }

    #[test]
    fn a_directory_an_empty_file_and_a_large_file_are_refused() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::write(scratch.path().join("empty"), "\n").unwrap();
        std::fs::write(scratch.path().join("large"), "a".repeat(BYTES_MAX + 1)).unwrap();
        for (name, cause) in [
            ("", "not a regular file"),
            ("empty", "is empty"),
            ("large", "too large"),
        ] {
            let refused = for_new_cluster("test", spec("a", &scratch.path().join(name)), None, "");
            assert!(refused.unwrap_err().cause.contains(cause), "{name}");
        }
    }
}
