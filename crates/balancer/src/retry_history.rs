//! The backends that a client has tried so far.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::Backend;
use crate::speculative_retry::SpeculativeRetry;

/// Kept until the client gets a response.
#[derive(Debug, Default)]
pub(crate) struct RetryHistory {
    failed: Vec<SocketAddr>,
    abandoned: Vec<SocketAddr>,
    retries: Vec<SpeculativeRetry>,
}

impl RetryHistory {
    /// Records that the connection to `backend` failed.
    pub(crate) fn fail(&mut self, backend: &Backend) {
        self.failed.push(backend.address());
    }

    /// Records that the client stopped waiting for `backend`, possibly as a speculative retry.
    pub(crate) fn abandon(&mut self, backend: &Backend, retry: Option<SpeculativeRetry>) {
        self.abandoned.push(backend.address());
        self.retries.extend(retry);
    }

    /// A failed backend is not tried again.
    pub(crate) fn has_failed(&self, backend: &Backend) -> bool {
        self.failed.contains(&backend.address())
    }

    /// An abandoned backend is retried only as a last resort, and is not abandoned twice.
    pub(crate) fn has_abandoned(&self, backend: &Backend) -> bool {
        self.abandoned.contains(&backend.address())
    }

    /// Records that backend `by` responded after `took`.
    pub(crate) fn end(self, by: &Arc<Backend>, took: Duration) {
        for retry in self.retries {
            retry.was_answered(by, took);
        }
    }
}
