//! Finds what a change of the spec removes, turns off or undoes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jiff::Timestamp;
use khactl_model::spec::ClusterSpec;
use khactl_plan::{SpecChange, spec_changes};
use khactl_proto::v1::{ApplyConfigRequest, ApplyConfigResponse, ConfigChange, SpecRevision};
use serde_json::Value;

use super::loss::is_loss;
use crate::timestamp;

const BASED_ON: &str = "# Based on revision ";

/// Where a new spec comes from, which tells what its author may not have seen.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// A file, with the time of its last modification. A pipe has none.
    File { modified_ms: Option<i64> },
    /// The stored revision of a rollback.
    Revision(u64),
}

impl Origin {
    pub(super) fn of_file(path: &Path) -> Self {
        let file = path.metadata().ok();
        let file = file.filter(|it| it.is_file() && path != Path::new("-"));
        let modified = file.and_then(|it| Timestamp::try_from(it.modified().ok()?).ok());
        Self::File {
            modified_ms: modified.map(Timestamp::as_millisecond),
        }
    }
}

/// The text of a revision, with a comment that names it. The time tells it from another cluster's revision of that number.
pub(super) fn with_revision(spec: &SpecRevision) -> String {
    format!(
        "{BASED_ON}{}. With this line, `khactl config apply` can tell which later changes the file would undo.\n{}",
        label(spec),
        spec.yaml
    )
}

fn label(spec: &SpecRevision) -> String {
    format!("{} of {}", spec.revision, timestamp::show(spec.at_ms))
}

/// What must be confirmed. `known` has the stored revisions up to the one that `preview` compares
/// with.
pub(super) fn warnings(
    request: &ApplyConfigRequest,
    origin: Origin,
    preview: &ApplyConfigResponse,
    known: &[SpecRevision],
) -> Vec<String> {
    let changes = &preview.changes;
    let active = known.last().map(|spec| serde_saphyr::from_str(&spec.yaml));
    let active: Value = active.and_then(Result::ok).unwrap_or_default();
    let cluster = active["metadata"]["name"].as_str();
    let cluster = cluster.map_or_else(|| "the cluster".to_owned(), |it| format!("cluster {it}"));
    let listed = |paths: Vec<&str>| sections(&paths, changes, &active);
    let mut warnings = Vec::new();
    let lost = changes.iter();
    let lost = lost.filter(|change| is_loss(change) && !is_unused(&change.path, &active));
    let lost: Vec<_> = lost.map(|change| change.path.as_str()).collect();
    if !lost.is_empty() {
        warnings.push(format!(
            "this removes or turns off settings of {cluster}: {}",
            listed(lost)
        ));
    }
    let undone = undone(&request.spec_yaml, origin, preview, known);
    warnings.extend(undone.into_iter().map(|(later, paths)| {
        format!(
            "{} undoes what {} changed in revision {}: {}",
            request.file,
            later.actor,
            label(later),
            listed(paths)
        )
    }));
    warnings
}

/// Whether a field is a setting of backup targets while there are none. A section that only
/// declines the built-in backup has such fields.
fn is_unused(path: &str, active: &Value) -> bool {
    let targets = active["spec"]["backup"]["targets"].as_object();
    let name = path.strip_prefix("spec.backup.").unwrap_or_default();
    targets.is_none_or(serde_json::Map::is_empty)
        && (["continuous", "schedule"].contains(&name) || name.starts_with("retention."))
}

/// The changes that take back one that the spec's author may not have seen, by the revision that
/// made it. A field that gets a value that it never had was edited on purpose.
fn undone<'a>(
    text: &str,
    origin: Origin,
    preview: &'a ApplyConfigResponse,
    known: &'a [SpecRevision],
) -> Vec<(&'a SpecRevision, Vec<&'a str>)> {
    let (base, modified_ms) = match origin {
        // To take back the latest change is what a rollback is for.
        Origin::Revision(number) if number + 1 == preview.revision => return Vec::new(),
        Origin::Revision(number) => (known.iter().position(|it| it.revision == number), None),
        Origin::File { modified_ms } => {
            let mut lines = text.lines();
            let named = lines.find_map(|line| line.strip_prefix(BASED_ON)?.split('.').next());
            let base = known.iter().position(|it| Some(&*label(it)) == named);
            (base, modified_ms)
        }
    };
    let is_from_elsewhere = |revision: &SpecRevision| {
        modified_ms.is_some_and(|at_ms| at_ms < revision.at_ms)
            // An agent up to 0.7.0 does not name the caller.
            || (!preview.actor.is_empty() && user(&revision.actor) != user(&preview.actor))
    };
    let history = history(&known[base.unwrap_or(0)..]);
    let mut found: BTreeMap<u64, (&SpecRevision, Vec<&str>)> = BTreeMap::new();
    for change in &preview.changes {
        let steps = history.iter().filter_map(|(revision, made)| {
            Some((*revision, made.iter().find(|it| it.path == change.path)?))
        });
        let steps: Vec<_> = steps.collect();
        let (Some((_, first)), Some((latest, _))) = (steps.first(), steps.last()) else {
            continue;
        };
        let is_back_at_base = base.is_some() && (first.before == change.after || is_loss(change));
        let had_value = steps.iter().any(|(_, made)| made.before == change.after);
        if is_back_at_base || (had_value && is_from_elsewhere(latest)) {
            let entry = found.entry(latest.revision);
            entry.or_insert((latest, Vec::new())).1.push(&change.path);
        }
    }
    found.into_values().collect()
}

/// What each revision after the first has changed. A revision that this version cannot read counts
/// as a part of the next one.
fn history(revisions: &[SpecRevision]) -> Vec<(&SpecRevision, Vec<SpecChange>)> {
    let specs = revisions.iter();
    let specs = specs.filter_map(|it| Some((it, ClusterSpec::parse_stored(&it.yaml).ok()?)));
    let specs: Vec<_> = specs.collect();
    let pairs = specs.windows(2);
    pairs
        .map(|pair| (pair[1].0, spec_changes(&pair[0].1, &pair[1].1)))
        .collect()
}

/// An actor without the host whose agent it has called.
fn user(actor: &str) -> &str {
    actor.rsplit_once('@').map_or(actor, |(user, _)| user)
}

/// Lists paths without their values, which may be secret. A section that disappears from `active` stands for its fields.
fn sections(paths: &[&str], changes: &[ConfigChange], active: &Value) -> String {
    let removed = changes.iter().filter(|change| change.after.is_empty());
    let removed: BTreeSet<_> = removed.map(|change| change.path.as_str()).collect();
    let mut fields = Vec::new();
    collect_fields("spec", &active["spec"], &mut fields);
    let disappears = |section: &&str| {
        let start = format!("{section}.");
        let mut below = fields.iter().filter(|it| it.starts_with(&start)).peekable();
        below.peek().is_some() && below.all(|field| removed.contains(field.as_str()))
    };
    let mut names = Vec::new();
    for path in paths {
        let mut parents = path.match_indices('.').map(|(at, _)| &path[..at]);
        let name = parents.find(disappears).unwrap_or(path);
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.join(", ")
}

fn collect_fields(path: &str, value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                collect_fields(&format!("{path}.{name}"), value, found);
            }
        }
        _ => found.push(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::spec::ValidSpec;

    use super::*;

    const PIPE: Origin = Origin::File { modified_ms: None };
    const HASH: &str = "balancer: {method: source-hash}";
    const LEAST: &str = "balancer: {method: least-connections}";
    const BACKUP: &str = "backup: {recipients: [age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t], targets: {a: {directory: /a}}}";

    /// `lines` are below `spec`, with a semicolon between them. One may replace the VIP, or begin with `apiServer`.
    fn spec(lines: &str) -> ValidSpec {
        let mut text =
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
                        controlPlane:\n    kubernetesVersion: v1.34.3\n    bundle: /b\n"
                .to_owned();
        let vip = (!lines.contains("vip:")).then_some("vip: 10.77.0.100/24");
        for line in lines.split("; ").chain(vip) {
            let indent = if line.starts_with("apiServer") {
                "    "
            } else {
                "  "
            };
            text.extend([indent, line, "\n"]);
        }
        ClusterSpec::parse(&text).unwrap_or_else(|problems| panic!("{text}{problems}"))
    }

    fn revisions(specs: &[&str]) -> Vec<SpecRevision> {
        let revisions = (1_u32..).zip(specs).map(|(number, lines)| SpecRevision {
            revision: number.into(),
            yaml: spec(lines).to_yaml(),
            actor: format!("user{number}"),
            at_ms: i64::from(number) * 1_000,
        });
        revisions.collect()
    }

    /// The warnings for a piped spec with these lines, which began as the text `saved`.
    fn reviewed(known: &[SpecRevision], saved: &str, lines: &str) -> Vec<String> {
        reviewed_from(PIPE, known, saved, lines)
    }

    /// The author of the active revision applies the spec, through another host.
    fn reviewed_from(
        origin: Origin,
        known: &[SpecRevision],
        saved: &str,
        lines: &str,
    ) -> Vec<String> {
        let last = known.last().unwrap();
        let active = ClusterSpec::parse_stored(&last.yaml).unwrap();
        let changes = spec_changes(&active, &spec(lines)).into_iter();
        let changes = changes.map(|change| ConfigChange {
            path: change.path,
            before: change.before,
            after: change.after,
            ..ConfigChange::default()
        });
        let preview = ApplyConfigResponse {
            revision: last.revision,
            changes: changes.collect(),
            actor: format!("{}@cp9", last.actor),
            ..ApplyConfigResponse::default()
        };
        let request = ApplyConfigRequest {
            spec_yaml: saved.to_owned(),
            file: "old.yaml".to_owned(),
            ..ApplyConfigRequest::default()
        };
        warnings(&request, origin, &preview, known)
    }

    #[test]
    fn a_removal_is_named_and_the_opposite_change_is_not() {
        let vip = |fields: &str| format!("vip: {{addresses: 10.77.0.100/24, {fields}}}");
        let flags = |flags: &str| format!("apiServer: {{extraArgs: {{v: 1, {flags}}}}}");
        let retention = BACKUP.replace("targets", "retention: {daily: 2}, targets");
        let gates = "spec.controlPlane.apiServer.extraArgs.feature-gates";
        for (before, after, named) in [
            (BACKUP, "", "spec.backup"),
            ("", "backup: {builtIn: false}", "spec.backup.builtIn"),
            (BACKUP, retention.as_str(), "spec.backup.retention.daily"),
            (
                "addons: {coredns: {}, kubeProxy: {}}",
                "addons: {coredns: {}}",
                "spec.addons.kubeProxy",
            ),
            (
                "addons: {coredns: true}",
                "addons: {coredns: false}",
                "spec.addons.coredns.enabled",
            ),
            (
                &vip("servicePorts: [80, 443]"),
                &vip("servicePorts: [443]"),
                "spec.vip.servicePorts",
            ),
            (&vip("servicePorts: [80]"), "", "spec.vip.servicePorts"),
            (
                "security: {audit: true}",
                "security: {audit: false}",
                "spec.security.audit",
            ),
            ("", "repair: {automatic: false}", "spec.repair.automatic"),
            (
                "",
                "failover: {earlyElection: false}",
                "spec.failover.earlyElection",
            ),
            (
                "",
                "failover: {lostNodes: report}",
                "spec.failover.lostNodes",
            ),
            (
                "alerts: {webhooks: ['http://a/HUSH']}",
                "",
                "spec.alerts.webhooks",
            ),
            (
                &flags("feature-gates: 'A=true,B=true'"),
                &flags("feature-gates: A=true"),
                gates,
            ),
        ] {
            let expected = format!("this removes or turns off settings of cluster prod: {named}");
            assert_eq!(reviewed(&revisions(&[before]), "", after), [expected]);
            assert_eq!(
                reviewed(&revisions(&[after]), "", before),
                [""; 0],
                "{before}"
            );
        }
        for other in [
            vip("leaseMs: 100"),
            flags("a: b"),
            flags("anonymous-auth: false"),
            "raft: {electionTimeoutMs: [3000, 6000]}".into(),
            HASH.into(),
        ] {
            assert_eq!(reviewed(&revisions(&[""]), "", &other), [""; 0], "{other}");
        }
    }

    #[test]
    fn an_older_file_names_each_revision_that_it_undoes() {
        let known = revisions(&["", HASH, &format!("{HASH}; {BACKUP}")]);
        let saved = with_revision(&known[0]).replace('\n', "\r\n");
        assert_eq!(
            reviewed(&known, &saved, "metrics: {remote: true}")[1..],
            [
                "old.yaml undoes what user2 changed in revision 2 of 1970-01-01T00:00:02Z: \
                 spec.balancer.method",
                "old.yaml undoes what user3 changed in revision 3 of 1970-01-01T00:00:03Z: \
                 spec.backup",
            ]
        );
        // The owner of one file has made both revisions with it, and edits it again.
        let edited = format!("{LEAST}; {BACKUP}");
        assert_eq!(reviewed(&known, &saved, &edited), [""; 0]);
        assert_eq!(reviewed(&known, &with_revision(&known[2]), BACKUP), [""; 0]);
    }

    #[test]
    fn a_revision_that_is_not_stored_is_no_evidence() {
        let known = revisions(&["", "", HASH]);
        let foreign = SpecRevision {
            at_ms: 77_000,
            ..known[1].clone()
        };
        for saved in [&known[0], &foreign] {
            assert_eq!(reviewed(&known[1..], &with_revision(saved), ""), [""; 0]);
        }
    }

    #[test]
    fn a_file_without_a_revision_may_undo_only_its_own_changes() {
        let modified = |at_ms| Origin::File {
            modified_ms: Some(at_ms),
        };
        let undoes = |origin, known: &[SpecRevision], lines: &str| {
            let found = reviewed_from(origin, known, "", lines);
            assert!(found.iter().all(|it| it.contains("undoes")), "{found:?}");
            !found.is_empty()
        };
        let own = revisions(&["", HASH]);
        assert!(!undoes(PIPE, &own, "") && !undoes(modified(2_500), &own, ""));
        assert!(undoes(modified(1_500), &own, ""), "the file is unchanged");
        assert!(!undoes(modified(1_500), &own, LEAST), "the value is new");

        // The caller has made revisions 2 and 4, and a colleague revision 3.
        let shared = revisions(&["", HASH, LEAST, LEAST]);
        for origin in [PIPE, modified(9_000)] {
            assert!(undoes(origin, &shared, HASH));
            assert!(!undoes(origin, &shared, &format!("{LEAST}; {BACKUP}")));
        }
        let seen = with_revision(&shared[3]);
        assert_eq!(reviewed(&shared, &seen, HASH), [""; 0]);
        let stale = with_revision(&shared[0]);
        assert_eq!(reviewed(&shared, &stale, HASH).len(), 1);
    }

    #[test]
    fn a_rollback_takes_back_only_the_latest_value_without_a_question() {
        let known = revisions(&["", HASH, LEAST]);
        let back = |number, lines| reviewed_from(Origin::Revision(number), &known, "", lines);
        assert_eq!(back(2, HASH), [""; 0]);
        assert!(matches!(&back(1, "")[..], [only] if only.contains("user3")));
        let known = revisions(&["", BACKUP]);
        assert_eq!(reviewed_from(Origin::Revision(1), &known, "", "").len(), 1);
    }
}
