//! Compression on a second thread, so that it overlaps reading, hashing and encryption.

use std::io::{self, Write};
use std::mem;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, Scope};

use crate::envelope;

const JOB_BYTES: usize = 1 << 20;
const JOBS_IN_FLIGHT: usize = 3;

/// A pair of buffers that travels to the worker and back.
#[derive(Default)]
struct Job {
    plain: Vec<u8>,
    compressed: Vec<u8>,
    last: bool,
}

/// Compresses what is written to it into one zstd frame, which it passes to `sink` on the calling thread.
pub(super) struct Compressor<S> {
    sink: S,
    filling: Job,
    in_flight: usize,
    jobs: SyncSender<Job>,
    done: Receiver<io::Result<Job>>,
}

impl<S: FnMut(&[u8]) -> io::Result<()>> Compressor<S> {
    /// Starts the worker, which exits when the compressor is dropped.
    pub(super) fn start<'scope>(scope: &'scope Scope<'scope, '_>, sink: S) -> io::Result<Self> {
        let (jobs, queue) = mpsc::sync_channel::<Job>(JOBS_IN_FLIGHT);
        let (results, done) = mpsc::sync_channel(JOBS_IN_FLIGHT);
        let mut encoder = envelope::compressor()?;
        let mut compress = move |mut job: Job| {
            encoder.write_all(&job.plain)?;
            if job.last {
                encoder.do_finish()?;
            }
            mem::swap(encoder.get_mut(), &mut job.compressed);
            Ok(job)
        };
        let worker = thread::Builder::new().name("backup-zstd".to_owned());
        worker.spawn_scoped(scope, move || {
            queue.iter().all(|job| results.send(compress(job)).is_ok())
        })?;
        Ok(Self {
            sink,
            filling: Job::default(),
            in_flight: 0,
            jobs,
            done,
        })
    }

    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(JOB_BYTES) {
            if self.filling.plain.len() + part.len() > JOB_BYTES {
                self.submit()?;
            }
            self.filling.plain.extend_from_slice(part);
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.filling.last = true;
        self.submit()?;
        while self.in_flight > 0 {
            self.collect()?;
        }
        Ok(())
    }

    fn submit(&mut self) -> io::Result<()> {
        let job = mem::take(&mut self.filling);
        self.jobs.send(job).map_err(|_| worker_exited())?;
        self.in_flight += 1;
        if self.in_flight == JOBS_IN_FLIGHT {
            self.filling = self.collect()?;
        }
        Ok(())
    }

    /// Writes the oldest job's output and returns its buffers for reuse.
    fn collect(&mut self) -> io::Result<Job> {
        let mut job = self.done.recv().map_err(|_| worker_exited())??;
        self.in_flight -= 1;
        (self.sink)(&job.compressed)?;
        job.plain.clear();
        job.compressed.clear();
        Ok(job)
    }
}

fn worker_exited() -> io::Error {
    io::Error::other("the compression thread exited")
}
