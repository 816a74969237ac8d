//! The commands that change the replicated state: what a log entry holds once it is read.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::component::ComponentName;
use crate::state::{BackupRecord, DrillRecord, EtcdStage, Origin, Release, Role};

/// A command with who asked and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Who asked: `root@cp1`, `host:cp2`.
    pub actor: String,
    /// The proposer's wall clock in milliseconds since the Unix epoch. The state machine
    /// takes its time from here, so that every host applies the same.
    pub at_ms: i64,
    /// What to do.
    pub command: Command,
}

/// A change of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A change of the stored manifests.
    Manifests(crate::manifests::ManifestCommand),
    /// The first entry of every cluster.
    CreateCluster(CreateCluster),
    /// Admits a host and consumes its token.
    AdmitHost(AdmitHost),
    /// A new join token.
    AddToken(AddToken),
    /// Revokes a join token.
    DropToken {
        /// The token's id.
        id: String,
    },
    /// How far a host's etcd member is.
    SetEtcdStage(SetEtcdStage),
    /// The next lease membership.
    SetLease {
        /// The present epoch plus one.
        epoch: u64,
        /// Host ids.
        members: Vec<u64>,
    },
    /// Opens an operation in the journal.
    StartOperation {
        /// What it does.
        kind: OperationKind,
        /// The host it is about.
        host_name: String,
    },
    /// A step of an operation in the journal.
    RecordStep {
        /// The operation's id.
        operation: u64,
        /// The step's stable name.
        step: String,
        /// How far it is.
        state: StepState,
        /// A detail for people, or why it failed.
        text: String,
    },
    /// The next revision of the spec.
    SetSpec {
        /// The revision that it was judged against and follows.
        based_on: u64,
        /// The spec as validated.
        yaml: String,
    },
    /// The next revision of the spec, which changes arguments of components: each host takes them in its turn.
    ChangeArguments {
        /// The revision that it was judged against and follows.
        based_on: u64,
        /// The spec as validated.
        yaml: String,
        /// Why it takes the last change of arguments back; empty: it does not.
        why: String,
    },
    /// Like [`Self::ChangeArguments`], with the sealed content of `spec.files`.
    ChangeFiles(ChangeFiles),
    /// A host has a new address.
    MoveHost {
        /// The host's id.
        host_id: u64,
        /// The new address.
        address: IpAddr,
    },
    /// It is a host's turn to take other arguments: no balancer sends its apiserver anything new until that is over.
    DrainHost {
        /// The host's id.
        host_id: u64,
        /// The revision of the spec that has them.
        revision: u64,
    },
    /// A host takes other arguments, or its turn with them ends.
    StepArguments {
        /// The host's id.
        host_id: u64,
        /// The revision of the spec that has them.
        revision: u64,
        /// It runs with them: the next host may take them. Else it is to take them now.
        keep: bool,
    },
    /// From now on a host is on its way out, as an operation in the journal. Gives the operation's id.
    StartRemoval {
        /// The host.
        host_name: String,
        /// Also if fewer faults are borne afterwards; the leader judges that before it proposes.
        forced: bool,
        /// The host itself asked for it: the journal calls that leaving.
        leaves: bool,
    },
    /// A removal that is not past its point of no return is given up: the host stays.
    AbortRemoval {
        /// Its operation.
        operation: u64,
    },
    /// Stores a sealed secret, or deletes it if nothing is sealed.
    SetSecret(SealedSecret),
    /// A full backup has reached a target.
    RecordBackup(BackupRecord),
    /// A drill has ended.
    RecordDrill(DrillRecord),
    /// Changes which data the hosts' etcd members use, for a restore on a running cluster.
    StepRestore {
        /// The restore's id.
        operation: u64,
        /// What to do.
        step: RestoreStep,
    },
    /// The cluster that is about to be created is restored from a backup.
    RecordOrigin {
        /// The earlier cluster.
        origin: Origin,
        /// Its join tokens that are still usable.
        tokens: Vec<AddToken>,
    },
    /// A host goes on alone: all others were lost for good. Gives the operation's id.
    Recover(Recover),
    /// A host that has left everything else loses its record.
    FinishRemoval {
        /// The host's id.
        host_id: u64,
    },
    /// Raises the cluster's feature level; a level that is not higher changes nothing. Gives the cluster's level.
    RaiseFeatureLevel {
        /// The new level.
        level: u32,
        /// The hosts that support it. Refused if the cluster has any other host.
        host_ids: Vec<u64>,
    },
    /// Opens an operation with parameters, unless another of its kind is running. Gives its id.
    BeginOperation {
        /// What it does.
        kind: OperationKind,
        /// The host that it is limited to; empty: all hosts.
        host_name: String,
        /// What its kind needs to know.
        params: BTreeMap<String, String>,
    },
    /// Moves an operation that goes from host to host on to its next step.
    AdvanceOperation(Advance),
    /// Pauses or resumes an operation.
    PauseOperation {
        /// Its id.
        operation: u64,
        /// False: it resumes.
        paused: bool,
    },
    /// The leader pauses an operation that cannot continue without an operator, and ends its host's turn.
    HaltOperation {
        /// Its id.
        operation: u64,
        /// The step that begins with the pause; empty: none does.
        step: String,
        /// What the operator has to know.
        why: String,
    },
    /// A step of an upgrade. Gives the operation's id.
    Upgrade(UpgradeCommand),
    /// A step of a rotation. Gives the operation's id.
    Keys(KeyCommand),
    /// Grants a key remote access.
    AddUser(crate::state::User),
    /// Ends a user's access.
    RevokeUser {
        /// The user.
        name: String,
    },
}

/// See [`Command::Upgrade`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UpgradeCommand {
    /// Begins an upgrade, or resumes the same one.
    Begin {
        /// What the spec names.
        from: Release,
        /// The target.
        to: Release,
        /// The new binaries emulate the old minor version until the upgrade is finalized.
        emulate: bool,
    },
    /// The components return to the old binaries.
    RollBack {
        /// What failed; empty if an operator asks for it.
        why: String,
    },
    /// The components stop emulating.
    Finalize,
    /// Every component has reached the goal.
    Conclude {
        /// The revision of the spec that `yaml` follows.
        based_on: u64,
        /// The spec with the new bundle; empty after a rollback.
        yaml: String,
    },
}

/// See [`Command::Keys`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// New keys are trusted beside the active ones.
    Begin {
        /// Each under the name of the key that it replaces.
        next: Vec<SealedSecret>,
    },
    /// Opens an operation for keys whose rotation has lost its own.
    Resume,
    /// The new keys become active.
    Switch {
        /// The rotation's id.
        operation: u64,
    },
    /// The old keys are deleted.
    Drop {
        /// The rotation's id.
        operation: u64,
    },
    /// Before the switch: the new keys are deleted.
    Discard {
        /// The rotation's id.
        operation: u64,
    },
    /// Every host renews its certificates.
    Renew,
    /// A secret or a CA's key is encrypted with the active sealing key.
    Reseal {
        /// Its name and its new sealed value.
        secret: SealedSecret,
        /// The nonce of the old value.
        replaces: Vec<u8>,
    },
}

/// See [`Command::StepRestore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreStep {
    /// The hosts set their data aside, and one starts etcd with the restored data.
    Switch,
    /// The restored data is served from now on. There is no way back.
    Commit,
    /// The hosts return to the data that they had before the switch.
    RollBack,
}

impl RestoreStep {
    /// Its name in the log and in the journal.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Switch => "switch",
            Self::Commit => "commit",
            Self::RollBack => "roll-back",
        }
    }

    /// The step of that name.
    pub fn parse(name: &str) -> Option<Self> {
        let all = [Self::Switch, Self::Commit, Self::RollBack];
        all.into_iter().find(|step| step.as_str() == name)
    }
}

/// See [`Command::AdvanceOperation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advance {
    /// The operation's id.
    pub operation: u64,
    /// The number of steps in its journal when the leader planned this. Refused if it has another number by now.
    pub from: u64,
    /// The step that begins; empty: the present one only ends.
    pub step: String,
    /// The host whose turn it is from now on.
    pub cursor: Option<u64>,
    /// The components that restart in that turn, unless the operation's parameters name them.
    pub components: Vec<ComponentName>,
}

/// The parameter of a restart that names its component.
pub const COMPONENT: &str = "component";

/// See [`Command::CreateCluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateCluster {
    /// 32 hexadecimal digits.
    pub id: String,
    /// `metadata.name` of the spec.
    pub name: String,
    /// The spec as validated, revision 1.
    pub spec_yaml: String,
    /// The first host's name.
    pub host_name: String,
    /// The first host's address.
    pub address: IpAddr,
    /// SHA-256 of the first agent's public key, in hexadecimal.
    pub key_pin: String,
    /// Authorities with sealed keys.
    pub authorities: Vec<SealedAuthority>,
    /// Other secrets, sealed.
    pub secrets: Vec<SealedSecret>,
}

/// See [`Command::ChangeFiles`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeFiles {
    /// The revision that the spec was validated against.
    pub based_on: u64,
    /// The spec as validated.
    pub yaml: String,
    /// Content that the cluster does not store yet.
    pub added: Vec<SealedSecret>,
    /// The names of the stored content to keep. All other content is deleted.
    pub kept: Vec<String>,
}

/// See [`Command::Recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recover {
    /// The host that goes on.
    pub host_id: u64,
    /// The lease's new key, which no other host has.
    pub lease_key: SealedSecret,
}

/// An authority's certificate and its private key, encrypted with the cluster's sealing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedAuthority {
    /// `khactl-ca`, `kubernetes`, `front-proxy`, `etcd`.
    pub name: String,
    /// Its certificate.
    pub certificate_pem: String,
    /// Its key, sealed.
    pub sealed_key: Vec<u8>,
}

/// A secret encrypted with the cluster's sealing key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSecret {
    /// `service-account`, `lease-key`.
    pub name: String,
    /// The secret, sealed.
    pub sealed: Vec<u8>,
    /// The public half of a key pair; empty for a plain secret.
    pub public_pem: String,
}

/// See [`Command::AdmitHost`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmitHost {
    /// The token that admits it.
    pub token_id: String,
    /// Its name.
    pub host_name: String,
    /// Its own address.
    pub address: IpAddr,
    /// SHA-256 of its agent's public key, in hexadecimal: the same key with the same token
    /// is a resumption.
    pub key_pin: String,
}

/// See [`Command::AddToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddToken {
    /// Six characters, public.
    pub id: String,
    /// Hash of the secret; the secret itself is stored nowhere.
    pub secret_hash: Vec<u8>,
    /// What the host becomes.
    pub role: Role,
    /// The only host that may use it; `None`: any.
    pub host_name: Option<String>,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: i64,
    /// How many hosts it admits.
    pub uses: u32,
}

/// See [`Command::SetEtcdStage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetEtcdStage {
    /// The host.
    pub host_name: String,
    /// Its member's stage.
    pub stage: EtcdStage,
    /// etcd's id of the member; 0 while it is not known.
    pub member_id: u64,
    /// `name=url,…` for the member's first start; kept when empty.
    pub initial_cluster: String,
    /// Its data directory has been in service: from now on an empty one is a loss.
    pub started: bool,
}

/// The step of an init after which the cluster is there: hosts may join it, and the agent goes on without the command.
pub const INIT_ON_RECORD: &str = "record";

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    /// Makes the first host.
    Init,
    /// Adds a host.
    Join,
    /// Takes a host out.
    Remove,
    /// The same, asked for by the host itself.
    Leave,
    /// Lets one host go on alone.
    Recover,
    /// Gives components other arguments, host by host.
    Rollout,
    /// Restarts a component, host by host.
    Restart,
    /// Replaces the data of Kubernetes with that of a backup.
    Restore,
    /// Rebuilds a host's damaged Raft store or etcd member.
    Repair,
    /// Defragments etcd, member by member.
    Defrag,
    /// Moves etcd and the control plane to another bundle, or back.
    Upgrade,
    /// Replaces keys, or renews certificates.
    Rotate,
}

impl OperationKind {
    /// Every kind.
    pub const ALL: [Self; 12] = [
        Self::Init,
        Self::Join,
        Self::Remove,
        Self::Leave,
        Self::Recover,
        Self::Rollout,
        Self::Restart,
        Self::Restore,
        Self::Repair,
        Self::Defrag,
        Self::Upgrade,
        Self::Rotate,
    ];

    /// Its name in the log and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Init => "init",
            Self::Join => "join",
            Self::Remove => "remove",
            Self::Leave => "leave",
            Self::Recover => "recover",
            Self::Rollout => "rollout",
            Self::Restart => "restart",
            Self::Restore => "restore",
            Self::Repair => "repair",
            Self::Defrag => "defrag",
            Self::Upgrade => "upgrade",
            Self::Rotate => "rotate",
        }
    }

    /// The kind of that name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|k| k.as_str() == name)
    }
}

/// How far a step of an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// Begun; after a crash it is begun again.
    Started,
    /// Complete.
    Finished,
    /// Complete, and with it the whole operation.
    Done,
    /// Given up; the text says why.
    Failed,
}

impl StepState {
    /// Its name in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Finished => "finished",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }

    /// The state of that name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Started, Self::Finished, Self::Done, Self::Failed]
            .into_iter()
            .find(|s| s.as_str() == name)
    }
}
