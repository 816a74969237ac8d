//! The recent lines of a log, and then what is appended to it.

use std::path::Path;
use std::time::{Duration, SystemTime};

use futures::stream::{self, BoxStream, StreamExt};

use super::{LINES_MAX, follow, tail};
use crate::error::HostError;

/// The number of lines if a request sets no limit.
const LINES_DEFAULT: usize = 100;
/// The maximum size of one message.
const CHUNK_BYTES: usize = 256 * 1024;

/// Which part of a log is wanted.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    pub lines: usize,
    pub since: Option<SystemTime>,
    pub follow: bool,
}

impl Selection {
    /// From the fields of a request, in which 0 sets no limit.
    pub fn new(lines: u32, since_ms: u64, follow: bool) -> Self {
        let since = match since_ms {
            0 => None,
            // An age beyond the clock's range means no limit.
            _ => khactl_sys::clock::wall().checked_sub(Duration::from_millis(since_ms)),
        };
        let lines = match (lines, since) {
            (0, None) => LINES_DEFAULT,
            (0, Some(_)) => LINES_MAX,
            _ => usize::try_from(lines).unwrap_or(LINES_MAX),
        };
        Self {
            lines,
            since,
            follow,
        }
    }

    /// Reads a component's log in chunks.
    pub async fn read(
        self,
        dir: &Path,
        component: &str,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, HostError>>, HostError> {
        // Start following before reading the tail, so that a line may be duplicated but is never lost.
        let followed = self.follow.then(|| follow(dir, component)).transpose()?;
        let mut text = tail(dir, component, self.lines, self.since)
            .await?
            .join("\n")
            .into_bytes();
        if !text.is_empty() {
            text.push(b'\n');
        }
        let chunks: Vec<_> = text
            .chunks(CHUNK_BYTES)
            .map(|chunk| Ok(chunk.to_vec()))
            .collect();
        let appended = stream::unfold(followed, |followed| async move {
            let mut followed = followed?;
            Some((followed.next().await, Some(followed)))
        });
        Ok(stream::iter(chunks).chain(appended).boxed())
    }
}
