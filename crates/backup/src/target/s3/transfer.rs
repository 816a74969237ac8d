//! Multipart uploads and resumable downloads.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, TryStreamExt, stream};
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{GetOptions, GetRange, ObjectStore, PutOptions, PutPayload};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::S3;
use crate::files::{blocking, read_error};
use crate::target::TOO_LARGE;
use crate::{Error, Result};

const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT: usize = 2;

impl S3 {
    /// Uploads with or without checksums, as last time, and the other way if the service rejects that.
    pub(super) async fn upload(&self, key: &Key, path: &Path) -> Result<()> {
        let omits = self.omits_checksums.load(Ordering::Relaxed);
        let rejected = AtomicBool::new(false);
        let first = match self.upload_as(omits, key, path, &rejected).await {
            Err(error) if rejected.load(Ordering::Relaxed) => error,
            result => return result,
        };
        let Err(second) = self.upload_as(!omits, key, path, &rejected).await else {
            self.omits_checksums.store(!omits, Ordering::Relaxed);
            return Ok(());
        };
        // Either error may be the one that the operator can fix.
        Err(match (first, second) {
            (Error::Target { what, cause }, Error::Target { cause: other, .. })
                if cause != other =>
            {
                let way = if omits { "with" } else { "without" };
                Error::target(what, format!("{cause}; {way} a checksum: {other}"))
            }
            (first, _) => first,
        })
    }

    async fn upload_as(
        &self,
        omits_checksums: bool,
        key: &Key,
        path: &Path,
        rejected: &AtomicBool,
    ) -> Result<()> {
        let store = if omits_checksums {
            &self.store
        } else {
            &self.with_checksums
        };
        let file = tokio::fs::File::open(path)
            .await
            .map_err(read_error(path))?;
        let size = file.metadata().await.map_err(read_error(path))?.len();
        let file = Arc::new(file.into_std().await);
        let failed = |error| {
            rejected.fetch_or(is_rejection(&error), Ordering::Relaxed);
            self.failed("write", key.as_ref(), &error)
        };
        if size <= PART_BYTES as u64 {
            let payload = read_part(&file, path, 0, size).await?;
            let put = store.put_opts(key, payload, PutOptions::default());
            return put.await.map(drop).map_err(failed);
        }
        let id = store.create_multipart(key).await.map_err(failed)?;
        let (id, file) = (&id, &file);
        let upload = async {
            let mut parts: Vec<_> = stream::iter((0..size).step_by(PART_BYTES).enumerate())
                .map(|(index, offset)| async move {
                    let payload = read_part(file, path, offset, size).await?;
                    let part = store.put_part(key, id, index, payload).await;
                    Ok::<_, Error>((index, part.map_err(failed)?))
                })
                .buffer_unordered(PARTS_IN_FLIGHT)
                .try_collect()
                .await?;
            parts.sort_unstable_by_key(|(index, _)| *index);
            let parts = parts.into_iter().map(|(_, part)| part).collect();
            let complete = store.complete_multipart(key, id, parts);
            complete.await.map(drop).map_err(failed)
        };
        let result = upload.await;
        if result.is_err() {
            // The upload's error is the one to report, and a stalled endpoint must not delay it further.
            let _ = tokio::time::timeout(self.stall, store.abort_multipart(key, id)).await;
        }
        result
    }

    /// Resumes after each broken connection for as long as every attempt makes progress.
    pub(super) async fn download(
        &self,
        key: &Key,
        limit: u64,
        out: &mut (dyn AsyncWrite + Send + Unpin),
        progress: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<()> {
        let failed = |error| self.failed("read", key.as_ref(), &error);
        let read_failed =
            |cause| Error::target(format!("cannot read {}", self.url(key.as_ref())), cause);
        let unwritable = |cause| Error::io(format!("cannot store the download of {key}"), cause);
        let mut options = GetOptions::default();
        let mut received = 0;
        loop {
            let response = self.store.get_opts(key, options.clone()).await;
            let response = response.map_err(failed)?;
            let (size, start) = (response.meta.size, received);
            if size > limit {
                return Err(read_failed(TOO_LARGE));
            }
            options.if_match.clone_from(&response.meta.e_tag);
            let mut body = response.into_stream();
            let broken = loop {
                match body.try_next().await {
                    Ok(Some(bytes)) => {
                        received += bytes.len() as u64;
                        if received > size {
                            return Err(read_failed("the server sent more than the object's size"));
                        }
                        out.write_all(&bytes).await.map_err(unwritable)?;
                        progress(received);
                    }
                    Ok(None) => break read_failed("the server sent less than the object's size"),
                    Err(error) => break failed(error),
                }
            };
            if received == size {
                return out.flush().await.map_err(unwritable);
            }
            if received == start {
                return Err(broken);
            }
            options.range = Some(GetRange::Offset(received));
        }
    }
}

/// Whether the service may have objected to a checksum, or to its absence. Services share no error code for either.
fn is_rejection(error: &object_store::Error) -> bool {
    let text = error.to_string();
    let has_status = |status| text.contains(&format!("status code: {status}"));
    [400, 403, 501].into_iter().any(has_status)
}

/// Reads the part at `offset` of a file of `size` bytes.
async fn read_part(file: &Arc<File>, path: &Path, offset: u64, size: u64) -> Result<PutPayload> {
    let (file, path) = (Arc::clone(file), path.to_owned());
    let length = usize::try_from(size - offset).map_or(PART_BYTES, |rest| rest.min(PART_BYTES));
    // Allocated here: each thread of the blocking pool would keep its own freed parts.
    let mut bytes = vec![0; length];
    blocking(move || {
        let read = file.read_exact_at(&mut bytes, offset);
        read.map(|()| bytes.into()).map_err(read_error(&path))
    })
    .await
}
