//! Valid inputs from which the fuzzer starts.

use khactl_backup::{Change, Mark, SegmentBuilder};
use khactl_lease::{Ballot, Datagram, Message};
use khactl_model::command::{
    AddToken, Command, CreateCluster, Entry, KeyCommand, OperationKind, SealedSecret,
    UpgradeCommand,
};
use khactl_model::state::{Release, Role};
use khactl_proto::entry;
use prost::Message as _;

const SPEC: &str = "apiVersion: khactl.io/v1alpha1
kind: Cluster
metadata: {name: prod}
spec:
  vip: {addresses: [10.77.0.100/24], preference: [cp2, cp1]}
  controlPlane:
    kubernetesVersion: v1.34.3
    bundle: /opt/v1.34.3
    apiServer: {extraSans: [api.example.org], extraArgs: {v: '2'}, extraEnv: {GOGC: \"50\"}}
";

pub(crate) fn specs() -> Vec<Vec<u8>> {
    let backup = format!(
        "  backup: {{recipients: [{}], schedule: '0 * * * *', targets: {{one: {{url: 's3://backups/prod'}}}}}}\n",
        super::RECIPIENT
    );
    let addons =
        "  addons: {kubelet: {config: {maxPods: 50, evictionHard: {memory.available: 1Gi}}}}\n";
    ["", &backup, addons]
        .map(|more| format!("{SPEC}{more}").into_bytes())
        .into()
}

pub(crate) fn manifests() -> Vec<Vec<u8>> {
    let yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata: &m {name: a}\ndata:\n  <<: *m\n  b: |\n    text\nx: [0x1f, 1e3, no, ~, !!str 1]\n---\n";
    let json = r#"{"apiVersion": "v1", "kind": "List", "items": [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "a"}}]}"#;
    vec![yaml.into(), json.into()]
}

/// A new cluster, and then one command.
pub(crate) fn logs() -> Vec<Vec<u8>> {
    let create = Command::CreateCluster(CreateCluster {
        id: "00".to_owned(),
        name: "prod".to_owned(),
        spec_yaml: SPEC.to_owned(),
        host_name: "cp1".to_owned(),
        address: [10, 77, 0, 11].into(),
        key_pin: "pin".to_owned(),
        authorities: Vec::new(),
        secrets: Vec::new(),
    });
    let raise = Command::RaiseFeatureLevel {
        level: 1,
        host_ids: [1].into(),
    };
    let release = |version: &str| Release {
        bundle: format!("/opt/{version}"),
        kubernetes: version.to_owned(),
        etcd: "3.5.30".to_owned(),
    };
    let key = SealedSecret {
        name: "etcd".to_owned(),
        sealed: vec![1],
        public_pem: "new".to_owned(),
    };
    let commands = [
        Command::AddToken(AddToken {
            id: "abcdef".to_owned(),
            secret_hash: vec![3],
            role: Role::ControlPlane,
            host_name: None,
            expires_at_ms: 100,
            uses: 1,
        }),
        Command::ChangeArguments {
            based_on: 1,
            yaml: String::new(),
            why: String::new(),
        },
        Command::BeginOperation {
            kind: OperationKind::Restore,
            host_name: "cp1".to_owned(),
            params: [("generation".to_owned(), "7".to_owned())].into(),
        },
        Command::Upgrade(UpgradeCommand::Begin {
            from: release("v1.34.3"),
            to: release("v1.35.0"),
            emulate: true,
        }),
        Command::Keys(KeyCommand::Begin { next: vec![key] }),
        Command::RaiseFeatureLevel {
            level: 3,
            host_ids: [1].into(),
        },
    ];
    let encode = |command| {
        entry::encode(&Entry {
            actor: "root".to_owned(),
            at_ms: 1,
            command,
        })
    };
    commands
        .map(|command| {
            [create.clone(), raise.clone(), command]
                .map(encode)
                .join(&super::SEPARATOR)
        })
        .into()
}

pub(crate) fn datagrams() -> Vec<Vec<u8>> {
    let ballot = Ballot {
        round: 3,
        host: 1,
        incarnation: 9,
    };
    let messages = [
        Message::Query { seq: 1 },
        Message::Prepare { ballot, epoch: 2 },
        Message::Release {
            ballot,
            successor: 2,
        },
    ];
    let encode = |message| {
        khactl_lease::encode(&Datagram {
            cluster: [1; 16],
            sender: 1,
            incarnation: 9,
            counter: 1,
            message,
        })
        .to_vec()
    };
    messages.map(encode).into()
}

pub(crate) fn segments() -> Vec<Vec<u8>> {
    let mut builder = SegmentBuilder::new("00", 1, 10, 1_000);
    builder
        .push(vec![Change {
            revision: 11,
            key: b"/registry/a".to_vec(),
            ..Change::default()
        }])
        .expect("the next revision");
    builder.mark(Mark {
        at_ms: 2_000,
        revision: 11,
    });
    vec![builder.cut().expect("it has a change").encode_to_vec()]
}

pub(crate) fn tokens() -> Vec<Vec<u8>> {
    vec![format!("abcdef.{}.{}", "01".repeat(16), "ab".repeat(32)).into_bytes()]
}

pub(crate) fn client_hellos() -> Vec<Vec<u8>> {
    vec![vec![22, 3, 1, 0, 6, 1, 0, 0, 2, 3, 3]]
}
