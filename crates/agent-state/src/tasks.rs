//! Owns every task of the agent: each has a name, none outlives its owner.
//!
//! Ending khad after a task's panic is the automatic action `restart-agent`.

use std::future::Future;
use std::sync::{Mutex, PoisonError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::{Instrument, info_span};

/// The agent's tasks. A panic in one exits khad; the components keep running, and the next khad adopts them.
#[derive(Debug)]
pub struct Tasks {
    set: Mutex<JoinSet<&'static str>>,
    stop: watch::Sender<bool>,
}

impl Default for Tasks {
    fn default() -> Self {
        Self {
            set: Mutex::default(),
            stop: watch::channel(false).0,
        }
    }
}

impl Tasks {
    /// Starts a task, which must return soon after [`Tasks::stopping`] completes.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let named = async move {
            let _guard = ExitOnPanic(name);
            task.await;
            name
        }
        .instrument(info_span!("task", name));
        let mut set = self.set.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(result) = set.try_join_next() {
            report(result);
        }
        set.spawn(named);
    }

    /// Starts a task that is cancelled when shutdown is requested.
    pub fn spawn_until_stop(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Without the box, each enclosing future would reserve the task's size twice.
        let (task, stopping) = (Box::pin(task), self.stopping());
        self.spawn(name, async move {
            tokio::select! {
                () = task => {}
                () = stopping => {}
            }
        });
    }

    /// Completes when shutdown is requested.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stop = self.stop.subscribe();
        async move {
            // A dropped sender means that the agent is gone, which also counts as shutdown.
            let _ = stop.wait_for(|stop| *stop).await;
        }
    }

    /// Signals shutdown and waits for all tasks, aborting any that exceed `within`.
    pub async fn stop(&self, within: std::time::Duration) {
        self.stop.send_replace(true);
        let mut set = std::mem::take(&mut *self.set.lock().unwrap_or_else(PoisonError::into_inner));
        let all = async {
            while let Some(result) = set.join_next().await {
                report(result);
            }
        };
        if tokio::time::timeout(within, all).await.is_err() {
            tracing::warn!(
                left = set.len(),
                "tasks did not stop in time and were aborted"
            );
        }
    }
}

/// Exits the process when a task panics, so that the supervisor restarts it. Otherwise khad would appear healthy with a dead loop.
struct ExitOnPanic(&'static str);

impl Drop for ExitOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.0, "a task of khad panicked; khad is exiting");
            std::process::exit(70);
        }
    }
}

fn report(result: Result<&'static str, tokio::task::JoinError>) {
    if let Err(error) = result {
        tracing::error!(%error, "a task of khad panicked");
    }
}
