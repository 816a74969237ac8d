//! Fuzz targets for the parsers of this project. No input may cause a panic, and what is accepted must survive a round trip.

// The module is private to the balancer, and depends on nothing.
#[path = "../../crates/balancer/src/replay.rs"]
mod replay;
mod samples;

use khactl_backup::{FullName, Keys, Recipients, Segment, SegmentName, Signer, read_archive};
use khactl_kube::manifest::{Collector, Package};
use khactl_model::spec::ClusterSpec;
use khactl_model::state::ClusterState;
use khactl_pki::JoinToken;
use khactl_proto::entry;
use prost::Message;

/// Separates the entries of one log.
const SEPARATOR: u8 = 0xfe;
const SEALING_KEY: [u8; 32] = [7; 32];
const RECIPIENT: &str = "age1gpvcd93nejcaet4a84s5s7w2smrpmg67qkngxjjhjya22zan0djsnt094t";

/// One parser.
#[derive(Debug)]
pub struct Target {
    /// Its name for `scripts/suites/fuzz`.
    pub name: &'static str,
    /// Returns `None` if the input is refused.
    pub run: fn(&[u8]) -> Option<()>,
    /// Valid inputs. `scripts/suites/fuzz` adds those from the documentation and the released data.
    pub samples: fn() -> Vec<Vec<u8>>,
}

/// Every target.
#[rustfmt::skip]
pub static TARGETS: [Target; 8] = [
    Target { name: "spec", run: spec, samples: samples::specs },
    Target { name: "manifest", run: manifest, samples: samples::manifests },
    Target { name: "log", run: log, samples: samples::logs },
    Target { name: "datagram", run: datagram, samples: samples::datagrams },
    Target { name: "archive", run: archive, samples: Vec::new },
    Target { name: "segment", run: segment, samples: samples::segments },
    Target { name: "token", run: token, samples: samples::tokens },
    Target { name: "client-hello", run: client_hello, samples: samples::client_hellos },
];

fn spec(input: &[u8]) -> Option<()> {
    let parsed = ClusterSpec::parse(str::from_utf8(input).ok()?);
    let spec = parsed.map_err(|problems| problems.to_string()).ok()?;
    let stored = spec.to_yaml();
    match ClusterSpec::parse_stored(&stored) {
        Ok(again) => assert_eq!(again, spec, "{stored}"),
        Err(problems) => panic!("the stored spec does not open: {problems}\n{stored}"),
    }
    Some(())
}

fn manifest(input: &[u8]) -> Option<()> {
    let _refused = Package::verify(input.to_vec());
    let mut collector = Collector::default();
    collector.read("input.yaml", input);
    // khactl refuses an input without objects.
    let objects = collector.finish().ok().filter(|found| !found.is_empty())?;
    let package = Package::new(objects).ok()?;
    Package::verify(package.bytes).expect("khad accepts what khactl has packed");
    Some(())
}

fn log(input: &[u8]) -> Option<()> {
    let (mut state, mut last) = (ClusterState::default(), None);
    for bytes in input.split(|byte| *byte == SEPARATOR) {
        let decoded = entry::decode(bytes).ok()?;
        assert_eq!(
            entry::decode(&entry::encode(&decoded)).ok().as_ref(),
            Some(&decoded)
        );
        last = state.apply(&decoded).ok();
    }
    last.map(drop)
}

fn datagram(input: &[u8]) -> Option<()> {
    let decoded = khactl_lease::decode(input).ok()?;
    assert_eq!(
        khactl_lease::decode(&khactl_lease::encode(&decoded)),
        Ok(decoded)
    );
    Some(())
}

/// The input as it is, and compressed, so that mutations reach what is inside.
fn envelopes(input: &[u8]) -> [Vec<u8>; 2] {
    [
        input.to_vec(),
        zstd::bulk::compress(input, -5).expect("memory"),
    ]
}

fn archive(input: &[u8]) -> Option<()> {
    let _name = FullName::parse(&String::from_utf8_lossy(&input[..input.len().min(200)]));
    let read = |bytes: Vec<u8>| {
        read_archive(
            &bytes[..],
            &Keys::default(),
            None,
            &mut std::io::sink(),
            1 << 24,
        )
        .ok()
    };
    envelopes(input).into_iter().find_map(read).map(drop)
}

/// Only a signed segment is decoded, so the input also serves as the content of one.
fn segment(input: &[u8]) -> Option<()> {
    let _name = SegmentName::parse(&String::from_utf8_lossy(input));
    let (signer, keys) = (
        Signer::derive(&SEALING_KEY),
        Keys::default().with_cluster(&SEALING_KEY),
    );
    for bytes in envelopes(input) {
        assert!(
            Segment::open(&bytes, &keys, &signer.fingerprint()).is_err(),
            "it is not signed"
        );
    }
    let segment = Segment::decode(input).ok()?;
    let recipients = Recipients::parse([RECIPIENT])
        .expect("a recipient")
        .with_cluster(&SEALING_KEY);
    let sealed = segment.seal(&recipients, &signer).ok()?;
    assert_eq!(
        SegmentName::parse(&segment.name().file_name()),
        Some(segment.name())
    );
    assert!(
        Segment::open(&sealed, &keys, &signer.fingerprint()).is_ok_and(|opened| opened == segment)
    );
    Some(())
}

fn token(input: &[u8]) -> Option<()> {
    let text = JoinToken::parse(str::from_utf8(input).ok()?).ok()?.text();
    assert_eq!(
        JoinToken::parse(&text).ok().map(|again| again.text()),
        Some(text)
    );
    Some(())
}

fn client_hello(input: &[u8]) -> Option<()> {
    let sent = replay::ReplayBuffer {
        bytes: input.to_vec(),
        forwarded: input.len(),
    };
    assert!(sent.rest().is_empty());
    assert_eq!(
        sent.may_replay(false),
        input.is_empty(),
        "plaintext is never replayed"
    );
    let may_replay = sent.may_replay(true);
    (sent.expects_response() && may_replay).then_some(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_accepts_its_samples_and_refuses_garbage() {
        for target in &super::TARGETS {
            for (number, sample) in (target.samples)().iter().enumerate() {
                assert!((target.run)(sample).is_some(), "{} {number}", target.name);
            }
            assert!((target.run)(b"\x07garbage").is_none(), "{}", target.name);
        }
    }
}
