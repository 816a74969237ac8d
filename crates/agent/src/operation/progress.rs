//! Tells the operator how far a command is. It writes nothing into the journal: the leader does.

use khactl_proto::v1::{self, progress::State};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::backup::Note;
use crate::error::AgentError;

/// The longest that a command waits for one step. Slow disks take a minute; after that the operator needs to hear what is wrong.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_mins(10);
/// How often the operator hears what a step waits for.
pub(super) const WAITING_EVERY: Duration = Duration::from_secs(5);

/// Where progress lines go. An operator who went away stops nothing.
pub(crate) type ProgressSender = tokio::sync::mpsc::Sender<Result<v1::Progress, tonic::Status>>;

/// The progress of one command.
pub(super) struct Progress<'a> {
    sender: &'a ProgressSender,
    /// The step that began last.
    begun: Mutex<String>,
}

impl<'a> Progress<'a> {
    pub(super) fn new(sender: &'a ProgressSender) -> Self {
        Self {
            sender,
            begun: Mutex::default(),
        }
    }

    /// A step begins, unless it has: a step may begin on this host and end in the journal.
    pub(super) async fn begin(&self, step: &str) {
        let before = {
            let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *begun, step.to_owned())
        };
        if before != step {
            self.tell(step, State::Started, "", false).await;
        }
    }

    pub(super) async fn finish(&self, step: &str) {
        self.finished(step, false).await;
    }

    /// A step is complete; `earlier` if it was before this command was run.
    pub(super) async fn finished(&self, step: &str, earlier: bool) {
        self.tell(step, State::Finished, "", earlier).await;
    }

    pub(super) async fn done(&self, text: &str) {
        self.tell("done", State::Done, text, false).await;
    }

    /// Something that the operator has to know, and that stops nothing.
    pub(super) async fn warn(&self, step: &str, text: &str) {
        self.tell(step, State::Warning, text, false).await;
    }

    pub(super) async fn waiting(&self, step: &str, text: &str) {
        self.tell(step, State::Waiting, text, false).await;
    }

    /// Runs a step that says how far it is, and passes that on every second.
    pub(super) async fn during<T>(
        &self,
        step: &str,
        note: &Note,
        work: impl Future<Output = T>,
    ) -> T {
        self.begin(step).await;
        let mut notes = note.subscribe();
        let tell = async {
            loop {
                crate::time::pause(Duration::from_secs(1)).await;
                if notes.has_changed().unwrap_or(false) {
                    let text = notes.borrow_and_update().clone();
                    self.waiting(step, &text).await;
                }
            }
        };
        tokio::select! {
            outcome = work => outcome,
            never = tell => never,
        }
    }

    async fn tell(&self, step: &str, state: State, text: &str, resumed: bool) {
        let line = v1::Progress {
            step: step.to_owned(),
            state: state.into(),
            text: text.to_owned(),
            resumed,
        };
        let _ = self.sender.send(Ok(line)).await;
    }
}

/// How long a step is waited for, and when the operator hears of it.
#[derive(Debug)]
pub(super) struct StepDeadline<'a> {
    step: &'a str,
    deadline: Duration,
    told: Duration,
}

impl<'a> StepDeadline<'a> {
    /// Begins now.
    pub(super) fn new(step: &'a str) -> Self {
        let now = khactl_sys::clock::boottime();
        Self {
            step,
            deadline: now + STEP_TIMEOUT,
            told: now,
        }
    }

    /// The time so far does not count: the step waits for an operator.
    pub(super) fn extend(&mut self) {
        self.deadline = khactl_sys::clock::boottime() + STEP_TIMEOUT;
    }

    /// Whether it is time to call [`Self::report`].
    pub(super) fn is_due(&self) -> bool {
        khactl_sys::clock::boottime() >= self.told + WAITING_EVERY
    }

    /// Tells what the step waits for.
    ///
    /// # Errors
    /// It has waited for too long.
    pub(super) async fn report(
        &mut self,
        progress: &Progress<'_>,
        missing: &str,
    ) -> Result<(), AgentError> {
        self.told = khactl_sys::clock::boottime();
        if self.told >= self.deadline {
            return Err(AgentError::new(
                "KHA2063",
                format!("wait for {}", self.step),
                missing,
                "fix the cause above; the operation resumes automatically, and you can run the same command to follow it",
            )
            .late());
        }
        progress.waiting(self.step, missing).await;
        Ok(())
    }
}
