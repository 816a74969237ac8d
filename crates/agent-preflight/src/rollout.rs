//! Preconditions for rolling out changed arguments: their files are usable on every host, and no stored data becomes unreadable.

use std::collections::BTreeSet;

use khactl_agent_pki::issue;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::current_spec::running_specs;
use khactl_agent_state::error::{AgentError, host_error};
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_errors::codes;
use khactl_model::component::ComponentName;
use khactl_model::spec::ValidSpec;
use khactl_model::state::{ClusterState, READ_KEYS};
use khactl_plan::restarted_components;
use khactl_plan::spec::argument_files::{FileUse, states, uses};
use khactl_plan::spec::encryption::{self, EncryptionConfig, Stored};

use crate::argument_files::Survey;
use crate::spec_files;

/// Checks a spec whose arguments are about to be rolled out. Returns warnings for the operator.
///
/// # Errors
/// A file is unusable, a host cannot be checked for a change to encryption, or data would become unreadable.
pub async fn check(
    context: &str,
    member: &Member,
    state: &ClusterState,
    next: &ValidSpec,
) -> Result<Vec<String>, AgentError> {
    let running = running_specs(state);
    let restarted: BTreeSet<ComponentName> = running
        .iter()
        .flat_map(|spec| restarted_components(spec, next))
        .collect();
    let mut wanted = uses(next);
    wanted.retain(|file| restarted.contains(&file.component));
    let mut inspected = wanted.clone();
    if restarted.contains(&ComponentName::KubeApiserver) {
        inspected.extend(running.iter().filter_map(encryption_file));
    }
    let survey = Survey::of(&member.cluster, state, &inspected).await;
    survey.refuse_faults(context, &wanted)?;
    let mut warnings = Vec::from_iter(survey.warning());
    if !inspected.iter().any(FileUse::is_encryption_config) {
        return Ok(warnings);
    }
    let active = state.readable_spec();
    if !survey.unchecked.is_empty()
        && active.is_none_or(|active| khactl_plan::encryption_differs(&active, next))
    {
        return Err(unchecked(context, &survey.unchecked.join(", ")));
    }
    let mut before = Vec::new();
    for spec in &running {
        before.extend(configs(context, &member.cluster, spec, &survey)?);
    }
    // All hosts have the same config. There is none if no host that runs an API server responded.
    let Some(after) = configs(context, &member.cluster, next, &survey)?.pop() else {
        return Ok(warnings);
    };
    let stored = count_stored(&member.cluster, state).await;
    let read_keys = issue::secret(state, &member.cluster.sealing(), READ_KEYS).ok();
    let own = encryption_file(next)
        .and_then(|file| spec_files::read(Some(&member.cluster), next, file.component, &file.path));
    if let Some((own, restored)) = own.zip(read_keys.as_ref()) {
        let advice =
            "give the key a name that the restored backup does not use; nothing was changed";
        encryption::with_read_keys(&own, restored).map_err(|why| {
            AgentError::new(codes::BACKUP_SETTINGS_CONFLICT, context, why, advice)
        })?;
    }
    let after = match read_keys.and_then(|text| EncryptionConfig::parse(&text)) {
        Some(restored) => {
            before = before
                .iter()
                .map(|config| config.also_reading(&restored))
                .collect();
            after.also_reading(&restored)
        }
        None => after,
    };
    let mut lost = encryption::losses(&before, &after, stored.as_ref().ok());
    if let Err(why) = &stored {
        let message = format!("the stored data could not be checked: {why}");
        if lost.is_empty() {
            &mut warnings
        } else {
            &mut lost
        }
        .push(message);
    }
    if !lost.is_empty() {
        return Err(unreadable(context, &lost));
    }
    if encryption::writes_ahead(&before, &after) {
        warnings.push(
            "until every API server has restarted, those that have not cannot read what the others write; to avoid that, \
             first roll out the new key as the last in the list"
                .to_owned(),
        );
    }
    Ok(warnings)
}

fn encryption_file(spec: &ValidSpec) -> Option<FileUse> {
    uses(spec).into_iter().find(FileUse::is_encryption_config)
}

/// The encryption configurations that the hosts have for a spec.
fn configs(
    context: &str,
    cluster: &Cluster,
    spec: &ValidSpec,
    survey: &Survey,
) -> Result<Vec<EncryptionConfig>, AgentError> {
    let Some(file) = encryption_file(spec) else {
        return Ok(vec![EncryptionConfig::default()]);
    };
    if let Some(entry) = khactl_plan::spec::spec_files::at(spec, file.component, &file.path) {
        let bytes = spec_files::content(Some(cluster), entry);
        let config = bytes.and_then(|bytes| EncryptionConfig::parse(&bytes));
        let unknown = || unreadable(context, &[format!("the keys in {} are unknown", file.path)]);
        return Ok(vec![config.ok_or_else(unknown)?]);
    }
    let found: Vec<_> = states(&file, &survey.hosts).collect();
    let configs: Vec<_> = found
        .iter()
        .filter_map(|(_, state)| state.encryption.clone())
        .collect();
    if configs.is_empty() && !found.is_empty() {
        return Err(AgentError::new(
            codes::ENCRYPTION_KEY_IN_USE,
            context,
            format!(
                "no host has a usable {}, so the keys that the running API servers use are unknown",
                file.path
            ),
            "restore that file and keep it until the rollout has finished; nothing was changed",
        ));
    }
    Ok(configs)
}

/// Reads every object in etcd. The error is a user-facing message.
async fn count_stored(cluster: &Cluster, state: &ClusterState) -> Result<Stored, String> {
    let context = "read the stored objects";
    let prefix = state
        .readable_spec()
        .and_then(|spec| encryption::storage_prefix(&spec));
    let prefix = prefix.ok_or("the API servers keep data in an etcd that khactl does not run")?;
    let endpoints = etcd_client::voters(state, cluster.record.host_id);
    let client = etcd_client::connect(&cluster.config, &endpoints, context).map_err(|r| r.cause)?;
    let mut stored = Stored::default();
    client
        .scan(prefix.as_bytes(), |key, value| stored.add(key, value))
        .await
        .map_err(|error| host_error(context, &error).cause)?;
    Ok(stored)
}

fn unchecked(context: &str, hosts: &str) -> AgentError {
    AgentError::new(
        codes::ENCRYPTION_CHANGE_UNCHECKED,
        context,
        format!("a change to encryption must be checked on every host, and cannot be on {hosts}"),
        "upgrade and start khad there, or remove any host that is permanently lost; nothing was changed",
    )
}

fn unreadable(context: &str, lost: &[String]) -> AgentError {
    AgentError::new(
        codes::ENCRYPTION_KEY_IN_USE,
        context,
        format!(
            "the API servers would lose an encryption provider or key that is still in use:\n{}",
            lost.join("\n")
        ),
        "keep it until no data needs it: (1) apply a configuration that lists it after the provider that is to write \
         (`identity` to stop encrypting), and wait for the rollout; (2) rewrite the data, for example `kubectl get secrets \
         -A -o json | kubectl replace -f -`; (3) remove it. For other cases see docs/operating/encryption.md; nothing was changed",
    )
}
