//! `khactl config defaults`: brings an existing cluster to the defaults of a new one.

use std::time::Duration;

use khactl_errors::codes;
use khactl_model::command::OperationKind;
use khactl_model::spec::{ClusterSpec, Cost, SAFE_DEFAULTS, SafeDefault, ValidSpec};
use khactl_model::state::SAFE_DEFAULTS_LEVEL;
use khactl_model::status::ClusterStatus;
use khactl_plan::spec::features::steps_to;
use khactl_proto::v1::ApplyConfigRequest;
use khactl_proto::v1::apply_config_request::Mode;
use serde_json::json;

use super::{change, revisions};
use crate::cli::ConfigDefaultsArgs;
use crate::commands::confirmation::{confirm, require_person};
use crate::commands::status;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, note};

const CONTEXT: &str = "apply the defaults";
const POLL_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn run(
    agent: &Agent,
    args: &ConfigDefaultsArgs,
    output: Output,
) -> Result<(), Failure> {
    let (_, spec) = active(agent).await?;
    let chosen = chosen(&spec, args)?;
    if !chosen.is_empty() {
        require_level(&status::read(agent).await?)?;
    }
    let mut applied = Vec::new();
    for default in chosen {
        apply(agent, default, args, output).await?;
        applied.extend((!args.dry_run).then_some(default.name));
    }
    let (_, spec) = active(agent).await?;
    let lacking = SAFE_DEFAULTS.iter().filter(|it| it.is_lacking(&spec));
    let lacking: Vec<_> = lacking.collect();
    let rows = lacking.iter().map(|default| {
        json!({
            "name": default.name,
            "field": default.path(),
            "effect": default.effect,
            "cost": default.cost.text(),
            "security": default.is_security,
            "must_be_named": !is_routine(default),
        })
    });
    let result = json!({"applied": applied, "lacking": rows.collect::<Vec<_>>()});
    output.show(&result, || render(&lacking))
}

fn is_routine(default: &SafeDefault) -> bool {
    matches!(default.cost, Cost::Routine(_))
}

/// The defaults to apply: the named ones, even if the spec declines them, or else the routine ones
/// that it lacks.
fn chosen(
    spec: &ClusterSpec,
    args: &ConfigDefaultsArgs,
) -> Result<Vec<&'static SafeDefault>, Failure> {
    let all = SAFE_DEFAULTS.iter();
    if args.names.is_empty() {
        let is_asked = args.yes || args.dry_run;
        return Ok(all
            .filter(|it| is_asked && is_routine(it) && it.is_lacking(spec))
            .collect());
    }
    let named: Vec<_> = all
        .filter(|it| args.names.iter().any(|name| name == it.name))
        .collect();
    if let Some(unfit) = named.iter().find(|it| !it.fits(spec)) {
        return Err(Failure::new(
            codes::DEFAULT_NOT_APPLIED,
            CONTEXT,
            format!("this cluster's spec cannot have {}", unfit.path()),
            "run `khactl config defaults` to list what the cluster lacks; nothing was changed",
        ));
    }
    Ok(named
        .into_iter()
        .filter(|it| !it.is_applied(spec))
        .collect())
}

fn require_level(status: &ClusterStatus) -> Result<(), Failure> {
    if status.feature_level >= SAFE_DEFAULTS_LEVEL {
        return Ok(());
    }
    Err(Failure::new(
        codes::FEATURE_LEVEL_TOO_LOW,
        CONTEXT,
        format!(
            "the defaults need feature level {SAFE_DEFAULTS_LEVEL}, and the cluster has level {}",
            status.feature_level
        ),
        steps_to(status, SAFE_DEFAULTS_LEVEL),
    ))
}

async fn active(agent: &Agent) -> Result<(u64, ValidSpec), Failure> {
    let active = revisions(agent, CONTEXT).await?.pop().unwrap_or_default();
    let spec = ClusterSpec::parse_stored(&active.yaml).map_err(|_| {
        let cause = "this khactl cannot read the active spec";
        Failure::new(
            codes::SPEC_TOO_NEW,
            CONTEXT,
            cause,
            "use the khactl of the cluster's version",
        )
    })?;
    Ok((active.revision, spec))
}

/// Applies one default as a revision of its own, and waits until it is in effect.
async fn apply(
    agent: &Agent,
    default: &SafeDefault,
    args: &ConfigDefaultsArgs,
    output: Output,
) -> Result<(), Failure> {
    let name = default.name;
    if !args.dry_run {
        // An earlier change may still be rolled back.
        wait(agent, name, Awaited::default(), args.timeout).await?;
    }
    let (revision, spec) = active(agent).await?;
    let request = ApplyConfigRequest {
        mode: Mode::Apply.into(),
        spec_yaml: spec.with_default(default).to_yaml(),
        file: "the active spec".to_owned(),
        expected_revision: revision,
        ..ApplyConfigRequest::default()
    };
    let what = format!("{name}: {}. This {}", default.effect, default.cost.text());
    let mut shown = Vec::new();
    if args.dry_run || !args.yes {
        shown = change::rehearse(agent, &request).await?.notes;
    }
    note(&format!("{what}."));
    show_notes(name, &shown);
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        require_person(output, CONTEXT, &what)?;
        confirm(
            agent,
            CONTEXT,
            &format!("{name} has not been applied yet"),
            "yes",
        )
        .await?;
    }
    let mut answer = change::call(agent, request).await?;
    answer.notes.retain(|it| !shown.contains(it));
    show_notes(name, &answer.notes);
    let awaited = Awaited {
        revision: answer.revision,
        nodes: answer.drains_nodes,
        encryption: name == "encryptSecrets",
    };
    wait(agent, name, awaited, args.timeout).await?;
    if !default.is_applied(&active(agent).await?.1) {
        return Err(Failure::new(
            codes::DEFAULT_NOT_APPLIED,
            CONTEXT,
            format!("{name} was rolled back, so no further default was applied"),
            "`khactl status` and `khactl events` show the cause",
        ));
    }
    note(&format!("{name}: applied in revision {}", answer.revision));
    Ok(())
}

fn show_notes(name: &str, notes: &[String]) {
    for text in notes {
        note(&format!("{name}: note: {text}"));
    }
}

/// What a change has to reach, besides the end of the rolling update.
#[derive(Debug, Clone, Copy, Default)]
struct Awaited {
    revision: u64,
    nodes: bool,
    encryption: bool,
}

/// What is still under way.
fn pending(status: &ClusterStatus, awaited: Awaited) -> Option<String> {
    if status.leader.is_none() || status.revision < awaited.revision {
        return Some("the leader's status".to_owned());
    }
    let is_awaited = |kind: &str| {
        kind == OperationKind::Rollout.as_str()
            || (awaited.encryption && kind == OperationKind::Rotate.as_str())
    };
    let mut operations = status.operations.iter();
    if let Some(it) = operations.find(|it| it.state == "running" && is_awaited(&it.kind)) {
        return Some(format!("operation {} ({}), at {}", it.id, it.kind, it.step));
    }
    if awaited.encryption && !status.keys.iter().any(|key| key.name == "encryption") {
        return Some("the encryption key".to_owned());
    }
    // A reverted change of the nodes is a later revision.
    if !awaited.nodes || status.revision > awaited.revision {
        return None;
    }
    match &status.nodes {
        Some(nodes) if nodes.up_to_date == nodes.total => None,
        Some(nodes) => Some(format!(
            "the nodes: {} of {} updated",
            nodes.up_to_date, nodes.total
        )),
        None => Some("the nodes' status".to_owned()),
    }
}

/// Waits until nothing is pending. `timeout` limits the time without progress.
async fn wait(
    agent: &Agent,
    name: &str,
    awaited: Awaited,
    timeout: Duration,
) -> Result<(), Failure> {
    let mut last = pending(&status::read(agent).await?, awaited);
    while let Some(what) = &last {
        note(&format!("{name}: waiting for {what}"));
        let progress = async {
            loop {
                tokio::time::sleep(POLL_EVERY).await;
                let now = pending(&status::read(agent).await?, awaited);
                if now != last {
                    return Ok::<_, Failure>(now);
                }
            }
        };
        let Ok(now) = tokio::time::timeout(timeout, Box::pin(progress)).await else {
            return Err(Failure::new(
                codes::COMMAND_TIMED_OUT,
                CONTEXT,
                format!("{name} has waited for {what} for longer than --timeout"),
                "`khactl status` shows why; when that has finished, run the command again",
            ));
        };
        last = now?;
    }
    Ok(())
}

fn render(lacking: &[&SafeDefault]) -> String {
    if lacking.is_empty() {
        return "The cluster has applied or declined every default.".to_owned();
    }
    let (routine, named): (Vec<_>, Vec<_>) = lacking.iter().partition(|it| is_routine(it));
    let mut text = Vec::new();
    for (group, heading) in [
        (
            routine,
            "`khactl config defaults --yes` applies these, one at a time:",
        ),
        (
            named,
            "Apply each of these by name, with `khactl config defaults NAME`:",
        ),
    ] {
        text.extend((!group.is_empty()).then(|| heading.to_owned()));
        text.extend(group.iter().map(|default: &&SafeDefault| {
            format!(
                "  {}{}\n    {}. This {}.\n    To decline it, set `{}: {}` in {}.",
                default.name,
                if default.is_security {
                    " (security)"
                } else {
                    ""
                },
                default.effect,
                default.cost.text(),
                default.name,
                default.refusal(),
                default.section
            )
        }));
    }
    text.join("\n")
}

#[cfg(test)]
mod tests {
    use khactl_model::nodes::NodesSummary;
    use khactl_model::status::OperationStatus;

    use super::*;

    fn names(rest: &str, named: &[&str], yes: bool) -> Result<Vec<&'static str>, Failure> {
        let spec = ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  {rest}\n"
        ));
        let args = ConfigDefaultsArgs {
            names: named.iter().map(|name| (*name).to_owned()).collect(),
            yes,
            dry_run: false,
            timeout: Duration::ZERO,
        };
        Ok(chosen(&spec.unwrap(), &args)?
            .iter()
            .map(|it| it.name)
            .collect())
    }

    #[test]
    fn yes_alone_accepts_nothing_that_drains_cuts_traffic_or_cannot_be_undone() {
        let nodes = "nodes: {bundle: /n}\n  security: {audit: false}";
        assert_eq!(names(nodes, &[], false).unwrap(), [""; 0]);
        let routine = names(nodes, &[], true).unwrap();
        assert!(routine.contains(&"podSecurity") && !routine.contains(&"audit"));
        for name in [
            "encryptSecrets",
            "blockExternal",
            "networkPolicy",
            "protectHosts",
            "apiKeepalive",
            "pruneImages",
            "standardPaths",
        ] {
            assert!(!routine.contains(&name), "{name}");
            assert_eq!(names(nodes, &[name], true).unwrap(), [name]);
        }
        assert_eq!(names(nodes, &["audit"], true).unwrap(), ["audit"]);
        let refused = names("", &["networkPolicy"], true).unwrap_err();
        assert_eq!(refused.code, codes::DEFAULT_NOT_APPLIED);
    }

    #[test]
    fn the_next_default_waits_for_everything_that_the_last_one_has_begun() {
        let awaited = Awaited {
            revision: 3,
            nodes: true,
            encryption: false,
        };
        let done = ClusterStatus {
            leader: Some("cp1".to_owned()),
            revision: 3,
            nodes: Some(NodesSummary::default()),
            ..ClusterStatus::default()
        };
        assert_eq!(pending(&done, awaited), None);
        let unfinished: [fn(&mut ClusterStatus); 4] = [
            |status| status.revision = 2,
            |status| status.nodes = None,
            |status| status.nodes.as_mut().unwrap().total = 1,
            |status| {
                let running = json!({"id": 1, "kind": "rollout", "host": "", "state": "running",
                                     "step": "cp1", "started_at_ms": 0});
                let running: OperationStatus = serde_json::from_value(running).unwrap();
                status.operations.push(running);
            },
        ];
        for change in unfinished {
            let mut status = done.clone();
            change(&mut status);
            assert!(pending(&status, awaited).is_some());
        }
        let encryption = true;
        assert!(
            pending(
                &done,
                Awaited {
                    encryption,
                    ..awaited
                }
            )
            .is_some()
        );
    }
}
