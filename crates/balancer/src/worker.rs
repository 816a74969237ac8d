//! Single-threaded runtimes that serve clients. A client stays on one worker to avoid cross-thread waits, so clients are spread evenly.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;

#[derive(Debug)]
pub(crate) struct Worker {
    runtime: Handle,
    clients: Arc<AtomicUsize>,
}

/// Counts a client toward a worker's load until it is dropped.
#[derive(Debug)]
pub(crate) struct LoadGuard(Arc<AtomicUsize>);

impl Worker {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            clients: Arc::default(),
        }
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Selects the worker for the next client: this one, unless another has at least two clients fewer.
    pub(crate) fn or_lighter<'w>(&'w self, workers: &'w [Self]) -> &'w Self {
        let lightest = workers.iter().min_by_key(|worker| worker.count());
        lightest
            .filter(|other| other.count() + 1 < self.count())
            .unwrap_or(self)
    }

    /// Keep the guard for as long as the client is served.
    pub(crate) fn track_client(&self) -> LoadGuard {
        self.clients.fetch_add(1, Ordering::Relaxed);
        LoadGuard(self.clients.clone())
    }

    fn count(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_goes_to_another_worker_only_if_that_has_clearly_fewer() {
        let workers = [0, 1].map(|_| Worker::new(Handle::current()));
        let chosen = || {
            let chosen = workers[0].or_lighter(&workers);
            usize::from(Arc::ptr_eq(&chosen.clients, &workers[1].clients))
        };
        let mut given = [0, 0];
        let mut served = Vec::new();
        for _ in 0..9 {
            let next = chosen();
            given[next] += 1;
            served.push(workers[next].track_client());
        }
        assert_eq!(given, [5, 4]);
    }
}
