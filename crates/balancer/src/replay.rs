//! Buffers a client's bytes until its backend responds, so that they can be replayed to another backend.
//!
//! While a process dies, its kernel accepts connections for a few more milliseconds and then resets them. Such a client is retried on
//! another backend, provided that nothing can be processed twice:
//! - A TLS server acts on nothing before its own first message, so handshake records can be replayed. Nothing else is: early
//!   data (RFC 8446, 2.3) may have been processed, and a backend may also accept plaintext on its TLS port.
//! - Any other server may have acted on the first byte, so a client is only retried if nothing was forwarded.
//!
//! Pure.

/// Exceeds any client's first flight. A client that sends more before a response is not retried.
pub(crate) const REPLAY_BYTES_MAX: usize = 16 * 1024;

/// Record types of TLS (RFC 8446, 5.1).
const HANDSHAKE: u8 = 22;
const ALERT: u8 = 21;

/// The first version byte of every TLS record.
const MAJOR_VERSION: u8 = 3;

/// The type, two bytes of version, two of length.
const RECORD_HEADER_BYTES: usize = 5;

/// The type and three bytes of length of a handshake's message (RFC 8446, 4).
const MESSAGE_HEADER_BYTES: usize = 4;

/// The client's bytes, and how many were forwarded to the current backend.
#[derive(Debug, Default)]
pub(crate) struct ReplayBuffer {
    pub(crate) bytes: Vec<u8>,
    pub(crate) forwarded: usize,
}

impl ReplayBuffer {
    /// The bytes not yet forwarded to the current backend.
    pub(crate) fn rest(&self) -> &[u8] {
        self.bytes.get(self.forwarded..).unwrap_or_default()
    }

    /// How many more bytes fit.
    pub(crate) fn remaining(&self) -> usize {
        REPLAY_BYTES_MAX.saturating_sub(self.bytes.len())
    }

    /// Whether a TLS backend has received enough to respond: a complete ClientHello, or data that it will reject.
    pub(crate) fn expects_response(&self) -> bool {
        self.forwarded == self.bytes.len() && is_complete_client_hello(&self.bytes)
    }

    /// Whether the bytes may be replayed to another backend after this one failed to respond.
    pub(crate) fn may_replay(&self, replays_handshakes: bool) -> bool {
        if self.forwarded == 0 {
            return true;
        }
        self.remaining() > 0 && replays_handshakes && is_only_handshake(&self.bytes)
    }
}

fn is_only_handshake(bytes: &[u8]) -> bool {
    bytes.get(1).is_none_or(|version| *version == MAJOR_VERSION)
        && records(bytes).all(|record| record.kind == HANDSHAKE)
}

fn is_complete_client_hello(bytes: &[u8]) -> bool {
    match bytes.first() {
        // A server consumes an alert and keeps waiting for the ClientHello.
        None | Some(&ALERT) => false,
        // A server rejects other data after the record header.
        Some(&kind) if kind != HANDSHAKE => bytes.len() >= RECORD_HEADER_BYTES,
        Some(_) => {
            let mut messages = records(bytes)
                .filter(|record| record.kind == HANDSHAKE)
                .filter_map(|record| record.whole);
            let Some(first @ [_type, high, middle, low, ..]) = messages.next() else {
                return false;
            };
            let message = u32::from_be_bytes([0, *high, *middle, *low]) as usize;
            let sent: usize = first.len() + messages.map(<[u8]>::len).sum::<usize>();
            sent >= MESSAGE_HEADER_BYTES + message
        }
    }
}

struct Record<'a> {
    kind: u8,
    /// The payload, if it is complete.
    whole: Option<&'a [u8]>,
}

/// Iterates over TLS records. The last one may be incomplete.
fn records(bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let (&kind, _) = rest.split_first()?;
        let end = match rest {
            [_, _, _, high, low, ..] => {
                RECORD_HEADER_BYTES + usize::from(u16::from_be_bytes([*high, *low]))
            }
            _ => usize::MAX,
        };
        let whole = rest.get(RECORD_HEADER_BYTES..end);
        rest = rest.get(end..).unwrap_or_default();
        Some(Record { kind, whole })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const APPLICATION_DATA: u8 = 23;

    fn record(kind: u8, length: u8) -> Vec<u8> {
        let mut record = vec![kind, 3, 1, 0, length];
        record.extend(vec![APPLICATION_DATA; length.into()]);
        record
    }

    fn sent(records: &[Vec<u8>]) -> ReplayBuffer {
        let bytes = records.concat();
        ReplayBuffer {
            forwarded: bytes.len(),
            bytes,
        }
    }

    #[test]
    fn a_retry_is_always_safe_if_nothing_was_forwarded() {
        assert!(ReplayBuffer::default().may_replay(true));
        assert!(ReplayBuffer::default().may_replay(false));
        let kept_back = ReplayBuffer {
            bytes: b"GET /".to_vec(),
            forwarded: 0,
        };
        assert!(kept_back.may_replay(false));
    }

    #[test]
    fn a_client_hello_is_replayed_only_to_tls_backends() {
        let hello = sent(&[record(HANDSHAKE, 200)]);
        assert!(hello.may_replay(true));
        assert!(!hello.may_replay(false));
        let in_two = sent(&[
            record(HANDSHAKE, 100),
            record(HANDSHAKE, 7),
            vec![HANDSHAKE, 3],
        ]);
        assert!(in_two.may_replay(true));
    }

    #[test]
    fn early_data_is_never_repeated() {
        let early = sent(&[record(HANDSHAKE, 200), record(20, 1), record(23, 50)]);
        assert!(!early.may_replay(true));
        let begun = sent(&[record(HANDSHAKE, 200), vec![APPLICATION_DATA]]);
        assert!(!begun.may_replay(true));
    }

    #[test]
    fn only_handshake_records_are_replayed() {
        let request = b"POST /api HTTP/1.0\r\n\r\n".to_vec();
        for bytes in [
            request.clone(),
            [record(HANDSHAKE, 200), request].concat(),
            record(ALERT, 2),
            vec![HANDSHAKE, b'x', 1, 0, 0],
        ] {
            assert!(
                !sent(std::slice::from_ref(&bytes)).may_replay(true),
                "{bytes:?}"
            );
        }
    }

    #[test]
    fn a_full_buffer_is_not_replayed() {
        let long = sent(&[vec![HANDSHAKE; REPLAY_BYTES_MAX]]);
        assert!(!long.may_replay(true));
    }

    /// A handshake message of `length` bytes, split into records at `cuts`.
    fn client_hello(length: usize, cuts: &[usize]) -> Vec<u8> {
        let mut message = vec![1, 0, 0, u8::try_from(length - 4).unwrap()];
        message.resize(length, 7);
        let mut rest = message.as_slice();
        let mut bytes = Vec::new();
        for &cut in cuts.iter().chain(&[length]) {
            let (part, after) = rest.split_at(cut.min(rest.len()));
            bytes.extend([HANDSHAKE, 3, 1, 0, u8::try_from(part.len()).unwrap()]);
            bytes.extend(part);
            rest = after;
        }
        bytes
    }

    #[test]
    fn a_complete_client_hello_expects_a_response() {
        for bytes in [
            client_hello(200, &[]),
            client_hello(200, &[100]),
            client_hello(4, &[]),
            [client_hello(50, &[]), vec![20, 3]].concat(),
            b"GET /livez HTTP/1.0\r\n\r\n".to_vec(),
        ] {
            assert!(
                sent(std::slice::from_ref(&bytes)).expects_response(),
                "{bytes:?}"
            );
            let kept_back = ReplayBuffer {
                forwarded: 0,
                bytes,
            };
            assert!(!kept_back.expects_response());
        }
    }

    #[test]
    fn a_partial_client_hello_expects_no_response() {
        let whole = client_hello(200, &[100]);
        for length in 0..whole.len() {
            assert!(!is_complete_client_hello(&whole[..length]), "{length}");
        }
        assert!(!is_complete_client_hello(b"GET "));
    }

    #[test]
    fn no_input_breaks_the_search_for_early_data() {
        for length in 0..8 {
            for byte in [0, HANDSHAKE, APPLICATION_DATA, 255] {
                let mut bytes = vec![HANDSHAKE];
                bytes.extend(vec![byte; length]);
                let _either = (is_only_handshake(&bytes), is_complete_client_hello(&bytes));
            }
        }
    }
}
