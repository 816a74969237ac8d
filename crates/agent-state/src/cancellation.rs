//! Decides between a client that cancels its command, and the command's first change.
//!
//! A canceled command is dropped wherever it waits. That is possible until it calls [`begin`],
//! which every proposal and every request to the leader does. A command calls it itself only before
//! it changes something in another way. Outside a command, the free functions have no effect.

use khactl_model::command::Command;
use std::sync::Arc;
use tokio::sync::watch;

tokio::task_local! {
    static CURRENT: Cancellation;
}

/// The state of one command. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Cancellation(Arc<watch::Sender<Standing>>);

#[derive(Debug, Clone, Default)]
pub struct Standing {
    /// Whichever came first. It never changes afterwards.
    decision: Option<Decision>,
    /// Work is running that must not be dropped.
    busy: bool,
    /// The operation that the command follows.
    pub operation: Option<u64>,
    /// What reverts the command's preparation, and what the operator is told afterwards.
    pub undo: Option<(Command, String)>,
    /// How to end work that is not in the journal.
    pub way_back: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Begun,
    Canceled,
}

impl Cancellation {
    /// Runs a command.
    pub fn scope<F: Future>(&self, command: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), command)
    }

    /// Returns false if the command has begun. Otherwise it never will.
    pub fn cancel(&self) -> bool {
        self.decide(Decision::Canceled)
    }

    /// Completes once a canceled command may be dropped.
    pub async fn droppable(&self) {
        self.until(|standing| !standing.busy).await;
    }

    /// Completes once a command that has begun knows how it can be ended.
    pub async fn described(&self) {
        self.until(|standing| standing.operation.is_some() || standing.way_back.is_some())
            .await;
    }

    pub fn standing(&self) -> Standing {
        self.0.borrow().clone()
    }

    async fn until(&self, condition: impl FnMut(&Standing) -> bool) {
        let _ = self.0.subscribe().wait_for(condition).await;
    }

    fn decide(&self, wanted: Decision) -> bool {
        self.0.send_modify(|standing| {
            standing.decision.get_or_insert(wanted);
        });
        self.0.borrow().decision == Some(wanted)
    }
}

fn update(change: impl FnOnce(&mut Standing)) {
    let _ = CURRENT.try_with(|current| current.0.send_modify(change));
}

/// Ends the time in which the command can be canceled. Never returns if it has been canceled.
pub async fn begin() {
    let has_begun = CURRENT.try_with(|current| current.decide(Decision::Begun));
    if matches!(has_begun, Ok(false)) {
        std::future::pending::<()>().await;
    }
}

/// Runs a preparation to its end. Its proposals and requests do not count as the beginning.
pub async fn preparing<T>(work: impl Future<Output = T>) -> T {
    struct Busy(Cancellation);
    impl Drop for Busy {
        fn drop(&mut self) {
            self.0.0.send_modify(|standing| standing.busy = false);
        }
    }
    let current = CURRENT.try_with(Clone::clone).unwrap_or_default();
    if current.standing().decision == Some(Decision::Canceled) {
        std::future::pending::<()>().await;
    }
    current.0.send_modify(|standing| standing.busy = true);
    let _busy = Busy(current);
    Cancellation::default().scope(work).await
}

/// Records that the command follows this operation, which is in the journal.
pub fn follows(operation: u64) {
    update(|standing| {
        standing.decision.get_or_insert(Decision::Begun);
        standing.operation = Some(operation);
    });
}

/// Has `command` proposed if the command is canceled. `result` describes the cluster afterwards.
pub fn undo_with(command: Command, result: String) {
    update(|standing| standing.undo = Some((command, result)));
}

/// Records how an operator can end work that has begun, and is not in the journal.
pub fn set_way_back(advice: String) {
    update(|standing| standing.way_back = Some(advice));
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_command_either_begins_or_is_canceled() {
        let (first, second) = (Cancellation::default(), Cancellation::default());
        assert!(first.scope(begin()).now_or_never().is_some());
        assert!(!first.cancel());
        assert!(second.cancel());
        assert!(second.scope(begin()).now_or_never().is_none());
        assert!(begin().now_or_never().is_some());
    }

    #[test]
    fn a_preparation_ends_before_the_command_is_dropped_and_begins_nothing() {
        let (cancellation, (finish, finished)) = (Cancellation::default(), oneshot::channel());
        let mut command = Box::pin(cancellation.scope(async {
            preparing(async {
                begin().await;
                finished.await.unwrap();
            })
            .await;
            begin().await;
        }));
        assert!((&mut command).now_or_never().is_none());
        assert!(cancellation.cancel());
        assert!(cancellation.droppable().now_or_never().is_none());
        finish.send(()).unwrap();
        assert!((&mut command).now_or_never().is_none());
        assert!(cancellation.droppable().now_or_never().is_some());
    }
}
