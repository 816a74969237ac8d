//! Log entries: versioned protobuf on the wire and on the disk, `khactl_model` in memory.

mod manifests;
mod upgrades;
mod users;

use khactl_model::command::{
    AddToken, AdmitHost, Advance, ChangeFiles, Command, CreateCluster, Entry, OperationKind,
    Recover, RestoreStep, SealedAuthority, SealedSecret, SetEtcdStage, StepState,
};
use khactl_model::component::ComponentName;
use khactl_model::state::{
    BackupRecord, DrillRecord, DrillResult, EtcdStage, Origin, Refused, Role,
};
use prost::Message;

use crate::v1::{self, answer::Outcome, entry::Command as Wire};

/// The version this agent writes, and the newest it reads.
pub const ENTRY_VERSION: u32 = 1;

/// Why bytes are not a log entry that this agent can apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// Not a protobuf message of that form.
    #[error("reading a log entry: it is not a khactl entry; the log may be damaged")]
    Malformed(#[source] prost::DecodeError),
    /// Written by a newer agent.
    #[error(
        "reading a log entry: it has version {found}, and this khad reads up to {ENTRY_VERSION}; upgrade khad on this host"
    )]
    Version { found: u32 },
    /// No command that this agent knows.
    #[error(
        "reading a log entry: it contains a command that this khad does not know; upgrade khad on this host"
    )]
    Unknown,
    /// A field has an invalid value.
    #[error("reading a log entry: field {field} has the invalid value `{value}`")]
    Field { field: &'static str, value: String },
}

fn field<T>(field: &'static str, value: &str, parsed: Option<T>) -> Result<T, EntryError> {
    parsed.ok_or_else(|| EntryError::Field {
        field,
        value: value.to_owned(),
    })
}

fn optional(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn secret_to(secret: SealedSecret) -> v1::SealedSecret {
    v1::SealedSecret {
        name: secret.name,
        sealed: secret.sealed.into(),
        public_pem: secret.public_pem,
    }
}

fn secret_from(secret: v1::SealedSecret) -> SealedSecret {
    SealedSecret {
        name: secret.name,
        sealed: secret.sealed.to_vec(),
        public_pem: secret.public_pem,
    }
}

fn token_to(token: AddToken) -> v1::AddToken {
    v1::AddToken {
        id: token.id,
        secret_hash: token.secret_hash.into(),
        role: token.role.as_str().to_owned(),
        host_name: token.host_name.unwrap_or_default(),
        expires_at_ms: token.expires_at_ms,
        uses: token.uses,
    }
}

fn token_from(token: v1::AddToken) -> Result<AddToken, EntryError> {
    Ok(AddToken {
        role: field("role", &token.role, Role::parse(&token.role))?,
        host_name: optional(&token.host_name),
        id: token.id,
        secret_hash: token.secret_hash.to_vec(),
        expires_at_ms: token.expires_at_ms,
        uses: token.uses,
    })
}

/// Encodes an entry for the log.
pub fn encode(entry: &Entry) -> Vec<u8> {
    let command = match entry.command.clone() {
        Command::Manifests(change) => manifests::encode(change),
        Command::CreateCluster(c) => Wire::CreateCluster(v1::CreateCluster {
            id: c.id,
            name: c.name,
            spec_yaml: c.spec_yaml,
            host_name: c.host_name,
            address: c.address.to_string(),
            key_pin: c.key_pin,
            authorities: c
                .authorities
                .into_iter()
                .map(|a| v1::SealedAuthority {
                    name: a.name,
                    certificate_pem: a.certificate_pem,
                    sealed_key: a.sealed_key.into(),
                })
                .collect(),
            secrets: c.secrets.into_iter().map(secret_to).collect(),
        }),
        Command::AdmitHost(a) => Wire::AdmitHost(v1::AdmitHost {
            token_id: a.token_id,
            host_name: a.host_name,
            address: a.address.to_string(),
            key_pin: a.key_pin,
        }),
        Command::ChangeFiles(c) => Wire::ChangeFiles(v1::ChangeFiles {
            based_on: c.based_on,
            yaml: c.yaml,
            added: c.added.into_iter().map(secret_to).collect(),
            kept: c.kept,
        }),
        Command::MoveHost { host_id, address } => Wire::MoveHost(v1::MoveHost {
            host_id,
            address: address.to_string(),
        }),
        Command::AddToken(t) => Wire::AddToken(token_to(t)),
        Command::SetSecret(secret) => Wire::SetSecret(v1::SetSecret {
            secret: Some(secret_to(secret)),
        }),
        Command::RecordBackup(b) => Wire::RecordBackup(v1::RecordBackup {
            created_at_ms: b.created_at_ms,
            host_name: b.host_name,
            revision: b.revision,
            inputs: b.inputs,
        }),
        Command::RecordDrill(d) => Wire::RecordDrill(v1::RecordDrill {
            started_at_ms: d.started_at_ms,
            host_name: d.host_name,
            result: d.result.as_str().to_owned(),
            duration_ms: d.duration_ms,
            text: d.text,
        }),
        Command::StepRestore { operation, step } => Wire::StepRestore(v1::StepRestore {
            operation,
            step: step.as_str().to_owned(),
        }),
        Command::RecordOrigin { origin, tokens } => Wire::RecordOrigin(v1::RecordOrigin {
            restored_at_ms: origin.restored_at_ms,
            former_hosts: origin
                .former_hosts
                .into_iter()
                .map(|(name, address)| (name, address.to_string()))
                .collect(),
            tokens: tokens.into_iter().map(token_to).collect(),
        }),
        Command::DropToken { id } => Wire::DropToken(v1::DropToken { id }),
        Command::SetEtcdStage(s) => Wire::SetEtcdStage(v1::SetEtcdStage {
            host_name: s.host_name,
            stage: s.stage.as_str().to_owned(),
            member_id: s.member_id,
            initial_cluster: s.initial_cluster,
            started: s.started,
        }),
        Command::SetLease { epoch, members } => Wire::SetLease(v1::SetLease { epoch, members }),
        Command::StartOperation { kind, host_name } => Wire::StartOperation(v1::StartOperation {
            kind: kind.as_str().to_owned(),
            host_name,
        }),
        Command::RecordStep {
            operation,
            step,
            state,
            text,
        } => Wire::RecordStep(v1::RecordStep {
            operation,
            step,
            state: state.as_str().to_owned(),
            text,
        }),
        Command::SetSpec { based_on, yaml } => Wire::SetSpec(v1::SetSpec {
            based_on,
            spec_yaml: yaml,
        }),
        Command::ChangeArguments {
            based_on,
            yaml,
            why,
        } => Wire::ChangeArguments(v1::ChangeArguments {
            based_on,
            spec_yaml: yaml,
            why,
        }),
        Command::DrainHost { host_id, revision } => {
            Wire::DrainHost(v1::DrainHost { host_id, revision })
        }
        Command::StepArguments {
            host_id,
            revision,
            keep,
        } => Wire::StepArguments(v1::StepArguments {
            host_id,
            revision,
            keep,
        }),
        Command::StartRemoval {
            host_name,
            forced,
            leaves,
        } => Wire::StartRemoval(v1::StartRemoval {
            host_name,
            forced,
            leaves,
        }),
        Command::AbortRemoval { operation } => Wire::AbortRemoval(v1::AbortRemoval { operation }),
        Command::FinishRemoval { host_id } => Wire::FinishRemoval(v1::FinishRemoval { host_id }),
        Command::Recover(r) => Wire::Recover(v1::Recover {
            host_id: r.host_id,
            lease_key: Some(secret_to(r.lease_key)),
        }),
        Command::BeginOperation {
            kind,
            host_name,
            params,
        } => Wire::BeginOperation(v1::BeginOperation {
            kind: kind.as_str().to_owned(),
            host_name,
            params: params.into_iter().collect(),
        }),
        Command::AdvanceOperation(a) => Wire::AdvanceOperation(v1::AdvanceOperation {
            operation: a.operation,
            from: a.from,
            step: a.step,
            cursor: a.cursor,
            components: a.components.iter().map(ToString::to_string).collect(),
        }),
        Command::HaltOperation {
            operation,
            step,
            why,
        } => Wire::HaltOperation(v1::HaltOperation {
            operation,
            step,
            why,
        }),
        Command::Upgrade(command) => Wire::ChangeUpgrade(upgrades::upgrade_to(command)),
        Command::Keys(command) => Wire::ChangeKeys(upgrades::keys_to(command)),
        Command::AddUser(user) => Wire::AddUser(users::encode(user)),
        Command::RevokeUser { name } => Wire::RevokeUser(v1::RevokeUser { name }),
        Command::PauseOperation { operation, paused } => {
            Wire::PauseOperation(v1::PauseOperation { operation, paused })
        }
        Command::RaiseFeatureLevel { level, host_ids } => {
            Wire::RaiseFeatureLevel(v1::RaiseFeatureLevel { level, host_ids })
        }
    };
    v1::Entry {
        version: ENTRY_VERSION,
        actor: entry.actor.clone(),
        at_ms: entry.at_ms,
        command: Some(command),
    }
    .encode_to_vec()
}

/// Decodes an entry of the log.
///
/// # Errors
/// A version or command that this agent does not know, or a damaged entry.
pub fn decode(bytes: &[u8]) -> Result<Entry, EntryError> {
    let wire = v1::Entry::decode(bytes).map_err(EntryError::Malformed)?;
    if wire.version == 0 || wire.version > ENTRY_VERSION {
        return Err(EntryError::Version {
            found: wire.version,
        });
    }
    let command = match wire.command.ok_or(EntryError::Unknown)? {
        Wire::StageManifests(stage) => Command::Manifests(manifests::stage(stage)),
        Wire::ActivateManifests(activate) => Command::Manifests(manifests::activate(activate)),
        Wire::ForgetObjects(forget) => Command::Manifests(manifests::forget(forget)),
        Wire::CreateCluster(c) => Command::CreateCluster(CreateCluster {
            address: field("address", &c.address, c.address.parse().ok())?,
            id: c.id,
            name: c.name,
            spec_yaml: c.spec_yaml,
            host_name: c.host_name,
            key_pin: c.key_pin,
            authorities: c
                .authorities
                .into_iter()
                .map(|a| SealedAuthority {
                    name: a.name,
                    certificate_pem: a.certificate_pem,
                    sealed_key: a.sealed_key.to_vec(),
                })
                .collect(),
            secrets: c.secrets.into_iter().map(secret_from).collect(),
        }),
        Wire::AdmitHost(a) => Command::AdmitHost(AdmitHost {
            address: field("address", &a.address, a.address.parse().ok())?,
            token_id: a.token_id,
            host_name: a.host_name,
            key_pin: a.key_pin,
        }),
        Wire::ChangeFiles(c) => Command::ChangeFiles(ChangeFiles {
            based_on: c.based_on,
            yaml: c.yaml,
            added: c.added.into_iter().map(secret_from).collect(),
            kept: c.kept,
        }),
        Wire::MoveHost(m) => Command::MoveHost {
            host_id: m.host_id,
            address: field("address", &m.address, m.address.parse().ok())?,
        },
        Wire::AddToken(t) => Command::AddToken(token_from(t)?),
        Wire::SetSecret(s) => Command::SetSecret(field("secret", "", s.secret.map(secret_from))?),
        Wire::RecordBackup(b) => Command::RecordBackup(BackupRecord {
            created_at_ms: b.created_at_ms,
            host_name: b.host_name,
            revision: b.revision,
            inputs: b.inputs,
        }),
        Wire::RecordDrill(d) => Command::RecordDrill(DrillRecord {
            result: field("result", &d.result, DrillResult::parse(&d.result))?,
            started_at_ms: d.started_at_ms,
            host_name: d.host_name,
            duration_ms: d.duration_ms,
            text: d.text,
        }),
        Wire::StepRestore(s) => Command::StepRestore {
            step: field("step", &s.step, RestoreStep::parse(&s.step))?,
            operation: s.operation,
        },
        Wire::RecordOrigin(o) => Command::RecordOrigin {
            origin: Origin {
                restored_at_ms: o.restored_at_ms,
                former_hosts: o
                    .former_hosts
                    .into_iter()
                    .map(|(name, at)| Ok((name, field("former_hosts", &at, at.parse().ok())?)))
                    .collect::<Result<_, EntryError>>()?,
            },
            tokens: o
                .tokens
                .into_iter()
                .map(token_from)
                .collect::<Result<_, _>>()?,
        },
        Wire::DropToken(t) => Command::DropToken { id: t.id },
        Wire::SetEtcdStage(s) => Command::SetEtcdStage(SetEtcdStage {
            stage: field("stage", &s.stage, EtcdStage::parse(&s.stage))?,
            host_name: s.host_name,
            member_id: s.member_id,
            initial_cluster: s.initial_cluster,
            started: s.started,
        }),
        Wire::SetLease(l) => Command::SetLease {
            epoch: l.epoch,
            members: l.members,
        },
        Wire::StartOperation(o) => Command::StartOperation {
            kind: field("kind", &o.kind, OperationKind::parse(&o.kind))?,
            host_name: o.host_name,
        },
        Wire::RecordStep(s) => Command::RecordStep {
            state: field("state", &s.state, StepState::parse(&s.state))?,
            operation: s.operation,
            step: s.step,
            text: s.text,
        },
        Wire::SetSpec(s) => Command::SetSpec {
            based_on: s.based_on,
            yaml: s.spec_yaml,
        },
        Wire::ChangeArguments(c) => Command::ChangeArguments {
            based_on: c.based_on,
            yaml: c.spec_yaml,
            why: c.why,
        },
        Wire::DrainHost(d) => Command::DrainHost {
            host_id: d.host_id,
            revision: d.revision,
        },
        Wire::StepArguments(s) => Command::StepArguments {
            host_id: s.host_id,
            revision: s.revision,
            keep: s.keep,
        },
        Wire::StartRemoval(r) => Command::StartRemoval {
            host_name: r.host_name,
            forced: r.forced,
            leaves: r.leaves,
        },
        Wire::AbortRemoval(a) => Command::AbortRemoval {
            operation: a.operation,
        },
        Wire::FinishRemoval(r) => Command::FinishRemoval { host_id: r.host_id },
        Wire::RaiseFeatureLevel(r) => Command::RaiseFeatureLevel {
            level: r.level,
            host_ids: r.host_ids,
        },
        Wire::BeginOperation(o) => Command::BeginOperation {
            kind: field("kind", &o.kind, OperationKind::parse(&o.kind))?,
            host_name: o.host_name,
            params: o.params.into_iter().collect(),
        },
        Wire::AdvanceOperation(a) => Command::AdvanceOperation(Advance {
            operation: a.operation,
            from: a.from,
            step: a.step,
            cursor: a.cursor,
            components: a
                .components
                .iter()
                .map(|name| field("components", name, ComponentName::parse(name)))
                .collect::<Result<_, _>>()?,
        }),
        Wire::HaltOperation(h) => Command::HaltOperation {
            operation: h.operation,
            step: h.step,
            why: h.why,
        },
        Wire::ChangeUpgrade(change) => Command::Upgrade(upgrades::upgrade_from(change)?),
        Wire::ChangeKeys(change) => Command::Keys(upgrades::keys_from(change)?),
        Wire::AddUser(user) => Command::AddUser(users::decode(user)?),
        Wire::RevokeUser(user) => Command::RevokeUser { name: user.name },
        Wire::PauseOperation(p) => Command::PauseOperation {
            operation: p.operation,
            paused: p.paused,
        },
        Wire::Recover(r) => Command::Recover(Recover {
            host_id: r.host_id,
            lease_key: field("lease_key", "", r.lease_key.map(secret_from))?,
        }),
    };
    Ok(Entry {
        actor: wire.actor,
        at_ms: wire.at_ms,
        command,
    })
}

/// Encodes the result of applying an entry.
pub fn encode_answer(outcome: &Result<u64, Refused>) -> Vec<u8> {
    let outcome = match outcome {
        Ok(number) => Outcome::Accepted(v1::Accepted { number: *number }),
        Err(refused) => Outcome::Rejected(v1::Rejected {
            code: refused.code.to_owned(),
            wrong: refused.wrong.clone(),
            advice: refused.advice.clone(),
        }),
    };
    v1::Answer {
        outcome: Some(outcome),
    }
    .encode_to_vec()
}

/// Decodes the result of applying an entry.
///
/// # Errors
/// The bytes are not a valid answer.
pub fn decode_answer(bytes: &[u8]) -> Result<Result<u64, v1::Rejected>, EntryError> {
    match v1::Answer::decode(bytes)
        .map_err(EntryError::Malformed)?
        .outcome
        .ok_or(EntryError::Unknown)?
    {
        Outcome::Accepted(accepted) => Ok(Ok(accepted.number)),
        Outcome::Rejected(rejected) => Ok(Err(rejected)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_survives_the_log() {
        let commands = [
            Command::DropToken {
                id: "abc123".into(),
            },
            Command::SetLease {
                epoch: 2,
                members: vec![1, 2],
            },
            Command::StartOperation {
                kind: OperationKind::Join,
                host_name: "cp2".into(),
            },
            Command::RecordStep {
                operation: 1,
                step: "etcd".into(),
                state: StepState::Finished,
                text: "ready".into(),
            },
            Command::SetSpec {
                based_on: 1,
                yaml: "a: b".into(),
            },
            Command::ChangeArguments {
                based_on: 2,
                yaml: "a: b".into(),
                why: "it ended".into(),
            },
            Command::DrainHost {
                host_id: 2,
                revision: 3,
            },
            Command::StepArguments {
                host_id: 2,
                revision: 3,
                keep: true,
            },
            Command::StartRemoval {
                host_name: "cp2".into(),
                forced: true,
                leaves: true,
            },
            Command::AbortRemoval { operation: 3 },
            Command::FinishRemoval { host_id: 2 },
            Command::BeginOperation {
                kind: OperationKind::Restart,
                host_name: "cp2".into(),
                params: [("component".into(), "etcd".into())].into(),
            },
            Command::AdvanceOperation(Advance {
                operation: 4,
                from: 2,
                step: "drain".into(),
                cursor: Some(3),
                components: vec![khactl_model::component::ComponentName::Etcd],
            }),
            Command::HaltOperation {
                operation: 4,
                step: "confirm-drop".into(),
                why: "tokens".into(),
            },
            Command::Upgrade(khactl_model::command::UpgradeCommand::Conclude {
                based_on: 3,
                yaml: "kind: Cluster".into(),
            }),
            Command::Keys(khactl_model::command::KeyCommand::Switch { operation: 4 }),
            Command::AddUser(khactl_model::state::User {
                name: "ann".into(),
                role: khactl_model::state::UserRole::Operator,
                key_pin: "ab".into(),
                expires_at_ms: 5,
            }),
            Command::RevokeUser { name: "ann".into() },
            Command::ChangeFiles(ChangeFiles {
                based_on: 2,
                yaml: "kind: Cluster".into(),
                added: vec![SealedSecret {
                    name: "file/a".into(),
                    sealed: vec![3],
                    public_pem: String::new(),
                }],
                kept: vec!["file/b".into()],
            }),
            Command::MoveHost {
                host_id: 2,
                address: [10, 0, 0, 9].into(),
            },
            Command::PauseOperation {
                operation: 4,
                paused: true,
            },
            Command::RaiseFeatureLevel {
                level: 1,
                host_ids: vec![1, 3],
            },
            Command::Recover(Recover {
                host_id: 2,
                lease_key: SealedSecret {
                    name: "lease-key".into(),
                    sealed: vec![3],
                    public_pem: String::new(),
                },
            }),
            Command::AdmitHost(AdmitHost {
                token_id: "abc123".into(),
                host_name: "cp2".into(),
                address: "10.77.0.12".parse().unwrap(),
                key_pin: "00".into(),
            }),
            Command::AddToken(AddToken {
                id: "abc123".into(),
                secret_hash: vec![1, 2],
                role: Role::Witness,
                host_name: None,
                expires_at_ms: 5,
                uses: 1,
            }),
            Command::SetEtcdStage(SetEtcdStage {
                host_name: "cp2".into(),
                stage: EtcdStage::Learner,
                member_id: 7,
                initial_cluster: "a=b".into(),
                started: true,
            }),
            Command::CreateCluster(CreateCluster {
                id: "00".into(),
                name: "prod".into(),
                spec_yaml: "a: b".into(),
                host_name: "cp1".into(),
                address: "10.77.0.11".parse().unwrap(),
                key_pin: "00".into(),
                authorities: vec![SealedAuthority {
                    name: "etcd".into(),
                    certificate_pem: "pem".into(),
                    sealed_key: vec![1],
                }],
                secrets: vec![SealedSecret {
                    name: "lease-key".into(),
                    sealed: vec![2],
                    public_pem: String::new(),
                }],
            }),
        ];
        for command in commands {
            let entry = Entry {
                actor: "root@cp1".into(),
                at_ms: 12,
                command,
            };
            assert_eq!(decode(&encode(&entry)).unwrap(), entry);
        }
    }

    #[test]
    fn an_entry_of_a_newer_version_is_refused_with_both_versions() {
        let bytes = v1::Entry {
            version: ENTRY_VERSION + 1,
            ..Default::default()
        }
        .encode_to_vec();
        let error = decode(&bytes).unwrap_err();
        assert_eq!(error, EntryError::Version { found: 2 });
        assert!(error.to_string().contains("version 2"));
    }

    #[test]
    fn an_entry_without_a_known_command_is_refused() {
        let bytes = v1::Entry {
            version: 1,
            ..Default::default()
        }
        .encode_to_vec();
        assert_eq!(decode(&bytes).unwrap_err(), EntryError::Unknown);
    }

    #[test]
    fn garbage_is_refused() {
        assert!(matches!(
            decode(&[0xff, 0xff, 0xff]),
            Err(EntryError::Malformed(_))
        ));
    }
}
