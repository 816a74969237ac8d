//! Digests that a plan uses to compare processes, khavip's configuration and files with the desired ones. All are SHA-256 in
//! hexadecimal.

use sha2::{Digest, Sha256};

use crate::effect::{ProcessSpec, VipConfig};

/// etcd reads these flags only with an empty data directory. The first host's member changes from `new` to `existing`, which must not
/// restart it.
const FIRST_START_ONLY: [&str; 2] = ["--initial-cluster=", "--initial-cluster-state="];

/// The controller manager's first argument after a restore.
pub(crate) const NO_STATEFUL_SETS: &str = "--controllers=-statefulset";
/// Follows the digest of a process with that argument.
const NO_STATEFUL_SETS_SUFFIX: &str = "-no-statefulsets";

/// SHA-256 of bytes, in hexadecimal.
pub fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Digest of the settings whose change restarts a process. The executor records it with the process and reports it in
/// [`khactl_model::facts::ProcessFact`].
pub fn digest(process: &ProcessSpec) -> String {
    let mut lasting = process.clone();
    lasting
        .args
        .retain(|arg| !FIRST_START_ONLY.iter().any(|flag| arg.starts_with(flag)));
    let mut digest = of_json(&lasting);
    if process
        .args
        .first()
        .is_some_and(|arg| arg == NO_STATEFUL_SETS)
    {
        digest.push_str(NO_STATEFUL_SETS_SUFFIX);
    }
    digest
}

/// Whether the change between two digests turns the StatefulSet controller on or off, which must not wait for a host's turn.
pub(crate) fn is_urgent(running: &str, wanted: &str) -> bool {
    running.ends_with(NO_STATEFUL_SETS_SUFFIX) != wanted.ends_with(NO_STATEFUL_SETS_SUFFIX)
}

/// Digest of khavip's configuration. [`khactl_model::facts::VipFact`] reports that of the active one.
pub fn vip_config_digest(config: &VipConfig) -> String {
    of_json(config)
}

fn of_json(value: &impl serde::Serialize) -> String {
    sha256_hex(&serde_json::to_vec(value).expect("strings, numbers and lists have a JSON form"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::component::ComponentName;

    fn etcd(args: &[&str]) -> ProcessSpec {
        ProcessSpec {
            name: ComponentName::Etcd,
            program: "etcd".to_owned(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            env: Vec::new(),
            user: None,
            bundle: None,
        }
    }

    #[test]
    fn the_digest_of_nothing_is_the_published_one() {
        assert_eq!(
            sha256_hex(b""),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
    }

    /// An upgraded khad recognizes running processes by this digest. If it changed, upgrading khad would restart the component on every
    /// host.
    #[test]
    fn the_digest_of_a_process_is_that_of_earlier_versions() {
        assert_eq!(
            digest(&etcd(&["--name=a"])),
            "ef8590fa2c3911a8ab0073e0283556badb9966eb93a12c7880589ae19c2a836d"
        );
    }

    #[test]
    fn first_start_flags_do_not_change_the_digest() {
        let new = etcd(&[
            "--name=a",
            "--initial-cluster-state=new",
            "--initial-cluster=a=x",
        ]);
        let later = etcd(&["--name=a", "--initial-cluster-state=existing"]);
        assert_eq!(digest(&new), digest(&later));
        assert_ne!(digest(&new), digest(&etcd(&["--name=b"])));
        assert_ne!(
            digest(&etcd(&["--initial-cluster-token=1"])),
            digest(&etcd(&["--initial-cluster-token=2"]))
        );
    }
}
