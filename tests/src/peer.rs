//! Proposals as another agent forwards them, to stand in for a version that does not exist yet.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use khactl_model::command::{Command, Entry};
use khactl_proto::{entry, v1};
use prost::Message;

use crate::cluster::Cluster;

const REQUEST: &str = "proposal";

impl Cluster {
    /// Sends a command to the leader with a host's certificate. Gives the refusal, if there is one.
    #[track_caller]
    pub fn propose_as(&self, host: &str, command: Command) -> Option<v1::Refusal> {
        let entry = entry::encode(&Entry {
            actor: String::new(),
            at_ms: 0,
            command,
        });
        let message = v1::ProposeRequest {
            entry: entry.into(),
        }
        .encode_to_vec();
        // gRPC's frame: not compressed, the length, the message.
        let length = u32::try_from(message.len()).expect("a short message");
        let frame = [&[0][..], &length.to_be_bytes(), &message].concat();
        fs::write(self.host(host).etc_dir().join(REQUEST), frame).expect("the request");
        let script = format!(
            "cd /var/lib/khactl/pki/khad && curl -sS --noproxy '*' --http2 --cacert ca.crt --cert tls.crt --key tls.key \
             -H 'content-type: application/grpc' --data-binary @/etc/khactl/{REQUEST} -D - -o /dev/null \
             https://{}/khactl.v1.Peer/Propose",
            self.endpoint(&self.leader())
        );
        let headers = self.run(host, "sh", &["-c", &script]).ok();
        let (_, details) = headers.split_once("grpc-status-details-bin: ")?;
        let details = STANDARD_NO_PAD
            .decode(details.lines().next()?)
            .expect("base64");
        Some(v1::Refusal::decode(&details[..]).expect("a refusal"))
    }

    /// The active revision of the spec, and its stored text.
    #[track_caller]
    pub fn active_spec(&self, host: &str) -> (u64, String) {
        let shown = self.khactl(host, &["config", "show"]).ok();
        let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
        let revision = shown["revision"].as_u64().expect("a revision");
        (revision, shown["spec"].as_str().expect("a spec").to_owned())
    }

    /// Proposes the active spec with the field `spec.vip.newField`, which no version of khad knows.
    #[track_caller]
    pub fn propose_newer_spec(&self, host: &str) -> Option<v1::Refusal> {
        let (based_on, text) = self.active_spec(host);
        let yaml = text.replace("  vip:\n", "  vip:\n    newField: false\n");
        assert_ne!(yaml, text);
        self.propose_as(host, Command::SetSpec { based_on, yaml })
    }
}
