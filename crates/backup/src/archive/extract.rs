//! Hashes and writes the snapshot on a second thread, so that both overlap decryption and decompression.

use std::io::{self, Write};
use std::sync::mpsc;
use std::thread;

use super::snapshot::{BUFFER_BYTES, SnapshotHasher};
use crate::{Error, Result};

const BUFFERS: usize = 8;

/// Copies `size` bytes from `fill`, which fills a whole buffer, to `out`.
pub(super) fn extract_snapshot(
    size: u64,
    mut fill: impl FnMut(&mut [u8]) -> Result<()>,
    out: &mut (dyn Write + Send),
) -> Result<SnapshotHasher> {
    let failed = |cause| Error::io("cannot write the etcd snapshot", cause);
    let (filled, queue) = mpsc::sync_channel::<Vec<u8>>(BUFFERS);
    let (emptied, reusable) = mpsc::sync_channel(BUFFERS);
    let consume = move || -> io::Result<SnapshotHasher> {
        let mut hasher = SnapshotHasher::new();
        for buffer in queue {
            hasher.update(&buffer);
            out.write_all(&buffer)?;
            // The reader needs no buffer after its last one.
            let _ = emptied.send(buffer);
        }
        out.flush().map(|()| hasher)
    };
    // It stops early if the worker has failed, whose error is then reported.
    let produce = move || -> Result<()> {
        let mut remaining = size;
        let mut buffers = std::iter::repeat_n(Vec::new(), BUFFERS).chain(reusable);
        while remaining > 0
            && let Some(mut buffer) = buffers.next()
        {
            let count = usize::try_from(remaining).map_or(BUFFER_BYTES, |n| n.min(BUFFER_BYTES));
            buffer.resize(count, 0);
            fill(&mut buffer)?;
            remaining -= count as u64;
            if filled.send(buffer).is_err() {
                break;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let worker = thread::Builder::new().name("backup-extract".to_owned());
        let worker = worker.spawn_scoped(scope, consume).map_err(failed)?;
        let read = produce();
        let written = worker
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        read?;
        written.map_err(failed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 3 * BUFFERS * BUFFER_BYTES + 5;

    #[test]
    fn buffers_are_written_in_order() {
        let (mut number, mut expected, mut out) = (0, Vec::new(), Vec::new());
        let fill = |buffer: &mut [u8]| {
            number += 1;
            buffer.fill(number);
            expected.extend_from_slice(buffer);
            Ok(())
        };
        extract_snapshot(SIZE as u64, fill, &mut out).unwrap();
        assert!(out.len() == SIZE && out == expected);
    }

    #[test]
    fn a_failure_on_either_thread_stops_both() {
        let mut full = &mut [0; 16][..];
        let error = extract_snapshot(u64::MAX, |_| Ok(()), &mut full).err();
        assert!(error.unwrap().to_string().contains("cannot write"));
        let truncated = |_: &mut [u8]| Err(Error::truncated("it"));
        let error = extract_snapshot(u64::MAX, truncated, &mut io::sink()).err();
        assert!(error.unwrap().to_string().contains("truncated"));
    }
}
