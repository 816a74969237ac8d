//! Records an init's data source as operation parameters, so that only an identical request can resume an unfinished init.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use khactl_agent_backup::blocking;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::state::OperationState;
use khactl_plan::sha256_hex;

/// By name. An empty value equals a missing one.
pub(super) type Params = BTreeMap<String, String>;

/// The archive, the target or kubeadm's directory; empty for a plain `init`.
pub(super) const SOURCE: &str = "source";
/// The [`fingerprint`] of the archive or the snapshot.
pub(super) const CONTENT: &str = "content";
/// The digest of the chain from `--ca-certificate`.
pub(super) const CA: &str = "ca-certificate";

const SAMPLE_BYTES: u64 = 1 << 16;

/// Refuses a request that differs from this host's unfinished init in one of the `requested` parameters.
///
/// # Errors
/// The parameters differ; the error lists each difference.
pub(super) fn refuse_different(
    cluster: &Cluster,
    context: &str,
    requested: &Params,
) -> Result<(), AgentError> {
    let state = cluster.state();
    let init = state.operation_of(OperationKind::Init, &cluster.record.host_name);
    let Some((id, init)) = init.filter(|(_, init)| init.state == OperationState::Running) else {
        return Ok(());
    };
    let lines = differences(&init.params, requested);
    if lines.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        codes::INCOMPLETE_RESTORE_DIFFERS,
        context,
        format!(
            "operation {id}, an init, import or restore with other settings, is not complete on this host:\n{}",
            lines.join("\n")
        ),
        "run the original command to follow it, or `khactl status` if khactl 0.2.0 began it and recorded no settings. \
         To use the new settings, first run `khactl reset` on this host, which \
         deletes its data, including anything written since; nothing was changed",
    ))
}

/// Whether a request repeats this host's init, import or restore, within a day of its start.
pub(super) fn repeats(cluster: &Cluster, requested: &Params, now_ms: i64) -> bool {
    const DAY_MS: i64 = 24 * 60 * 60 * 1000;
    let state = cluster.state();
    let init = state.operation_of(OperationKind::Init, &cluster.record.host_name);
    init.is_some_and(|(_, init)| {
        now_ms < init.started_at_ms + DAY_MS && differences(&init.params, requested).is_empty()
    })
}

fn differences(recorded: &Params, requested: &Params) -> Vec<String> {
    let shown = |value: &str| if value.is_empty() { "none" } else { value }.to_owned();
    let lines = requested.iter().filter_map(|(name, value)| {
        let before = recorded.get(name).map_or("", String::as_str);
        (before != value).then(|| format!("{name}: {}, not {}", shown(before), shown(value)))
    });
    lines.collect()
}

/// Distinguishes files at the same path by sampling both ends: an encrypted archive begins with a random key, and archives and
/// snapshots end with a checksum. `None` unless `path` is a readable regular file.
pub(super) async fn fingerprint(path: &Path) -> Option<String> {
    let path = path.to_owned();
    blocking(move || {
        let size = path
            .metadata()
            .ok()
            .filter(std::fs::Metadata::is_file)?
            .len();
        let (file, length) = (File::open(path).ok()?, size.min(SAMPLE_BYTES));
        let mut sampled = size.to_be_bytes().to_vec();
        for offset in [0, size - length] {
            let mut sample = vec![0; usize::try_from(length).ok()?];
            file.read_exact_at(&mut sample, offset).ok()?;
            sampled.append(&mut sample);
        }
        Some(short_digest(&sampled))
    })
    .await
}

/// A digest that is short enough for messages.
pub(super) fn short_digest(bytes: &[u8]) -> String {
    format!("digest {}", &sha256_hex(bytes)[..12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn params(pairs: &[(&str, &str)]) -> Params {
        let pairs = pairs.iter();
        pairs
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn only_what_a_request_names_is_compared_and_empty_equals_missing() {
        let recorded = params(&[(SOURCE, "/a"), ("point", "latest")]);
        assert!(differences(&recorded, &params(&[(SOURCE, "/a"), ("spec", "")])).is_empty());
        assert_eq!(
            differences(&recorded, &params(&[(SOURCE, ""), ("spec", "other")])),
            ["source: /a, not none", "spec: none, not other"]
        );
    }

    #[tokio::test]
    async fn another_file_at_the_same_path_has_another_fingerprint() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("archive");
        let mut seen = std::collections::BTreeSet::new();
        for (first, last) in [(0, 0), (1, 0), (0, 1)] {
            std::fs::write(&path, [&[first][..], &vec![7; 200_000], &[last]].concat()).unwrap();
            assert!(seen.insert(fingerprint(&path).await.unwrap()));
        }
        assert_eq!(fingerprint(directory.path()).await, None);
    }
}
