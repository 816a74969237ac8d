//! The segment builder, and round trips, refusals and fuzzing of segments.

use khactl_backup::{Mark, Segment, SegmentBuilder, Signer};
use proptest::prelude::*;

use crate::archive::{edits, mutate};
use crate::support::{CLUSTER, Operator, change, code, message, name, seeded, sign, signer};

const HEADER: usize = "khactl-segment 1\n".len() + 32;

fn mark(at_ms: i64, revision: i64) -> Mark {
    Mark { at_ms, revision }
}

fn segment() -> Segment {
    let mut builder = SegmentBuilder::new(CLUSTER, 1, 10, 0);
    let changes = vec![change(11, "a"), change(11, "b"), change(12, "a")];
    builder.push(changes).unwrap();
    builder.mark(mark(5, 11));
    builder.cut().unwrap()
}

#[test]
fn the_builder_holds_marks_back_and_refuses_holes() {
    let mut builder = SegmentBuilder::new(CLUSTER, 1, 10, 100);
    builder.mark(mark(200, 12));
    assert_eq!(builder.cut(), None);
    for revisions in [[12, 13], [10, 11], [11, 13]] {
        let changes = revisions.map(|revision| change(revision, "a"));
        assert_eq!(code(builder.push(changes.into())), "KHA2507");
    }
    assert_eq!((builder.revision(), builder.has_changes()), (10, false));
    builder.push(vec![change(11, "a")]).unwrap();
    assert!(builder.has_changes() && builder.bytes() > 0);
    assert_eq!(builder.cut().unwrap().name(), name(11, 11, 100, 100));
    builder.push(vec![change(12, "a")]).unwrap();
    builder.mark(mark(300, 12));
    assert_eq!(builder.cut().unwrap().name(), name(12, 12, 200, 300));
    builder.mark(mark(400, 12));
    assert_eq!(builder.cut().unwrap().name(), name(13, 12, 400, 400));
    assert_eq!((builder.bytes(), builder.cut()), (0, None));
}

#[test]
fn round_trips_and_names_each_refusal() {
    let (operator, pin) = (Operator::new(), signer().fingerprint());
    let seal = |segment: Segment, by| segment.seal(&operator.recipients(), &by);
    let open = |bytes: &[u8]| Segment::open(bytes, &operator.keys(), &pin);
    let sealed = seal(segment(), signer()).unwrap();
    assert_eq!(open(&sealed).unwrap(), segment());

    let wrong_key = Segment::open(&sealed, &Operator::new().keys(), &pin);
    assert_eq!(code(wrong_key), "KHA2501");
    for end in [0, 50, sealed.len() - 100, sealed.len() - 1] {
        assert_eq!(code(open(&sealed[..end])), "KHA2502");
    }
    let mut flipped = sealed.clone();
    *flipped.last_mut().unwrap() ^= 1;
    assert_eq!(code(open(&flipped)), "KHA2503");
    let mut plain = operator.unwrap(&sealed);
    plain[HEADER + 2] ^= 1;
    assert!(message(open(&operator.wrap(&plain))).contains("signature"));
    assert_eq!(code(open(&operator.wrap(b"khactl-segment 2\n"))), "KHA2504");
    assert_eq!(code(open(&operator.wrap(b"hello"))), "KHA2505");
    let stranger = seal(segment(), Signer::derive(&[8; 32])).unwrap();
    assert_eq!(code(open(&stranger)), "KHA2506");
    plain.resize(129 << 20, 0);
    assert!(message(open(&operator.wrap(&plain))).contains("too large"));

    let mut short = segment();
    short.changes.pop();
    assert!(message(seal(short, signer())).contains("do not cover"));
}

#[test]
fn fuzzed_input_is_refused_or_consistent() {
    let (operator, pin) = (Operator::new(), signer().fingerprint());
    let (keys, recipients) = (operator.keys(), operator.recipients());
    let sealed = segment().seal(&recipients, &signer()).unwrap();
    let plain = operator.unwrap(&sealed);
    let (header, body) = plain[..plain.len() - 64].split_at(HEADER);
    proptest!(seeded(1000), |(edits in edits())| {
        for bytes in [mutate(&sealed, &edits), operator.wrap(&mutate(&plain, &edits))] {
            if let Ok(opened) = Segment::open(&bytes, &keys, &pin) {
                prop_assert_eq!(opened, segment());
            }
        }
        // A valid signature lets mutated protobuf reach the decoder.
        let mut forged = [header, &mutate(body, &edits)].concat();
        forged.extend(sign(&forged));
        if let Ok(opened) = Segment::open(&operator.wrap(&forged), &keys, &pin) {
            let mut revisions: Vec<_> = opened.changes.iter().map(|c| c.revision).collect();
            revisions.dedup();
            prop_assert!(revisions.into_iter().eq(opened.first..=opened.last));
        }
    });
}
