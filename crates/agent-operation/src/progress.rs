//! Streams a command's progress to the operator. Only the leader writes the journal.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use khactl_agent_backup::ProgressText;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_proto::STEP_TIMEOUT;
use khactl_proto::v1::{self, progress::State};

/// How often a waiting step reports its reason.
pub(super) const WAITING_EVERY: Duration = Duration::from_secs(5);

/// The stream of progress lines. A command that has begun continues if its client disconnects.
pub struct ProgressSender {
    pub lines: tokio::sync::mpsc::Sender<Result<v1::Progress, tonic::Status>>,
    /// See [`khactl_proto::TIMED_CLIENT`].
    pub client_has_timeout: bool,
}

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

    /// Reports the start of a step once: a step may start locally and then appear again in the journal.
    pub(super) async fn begin(&self, step: &str) {
        let before = {
            let mut begun = self.begun.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *begun, step.to_owned())
        };
        if before != step {
            self.send(step, State::Started, "", false).await;
        }
    }

    pub(super) async fn finish(&self, step: &str) {
        self.finished(step, false).await;
    }

    /// Reports a completed step. `earlier` means that it completed before this command ran.
    pub(super) async fn finished(&self, step: &str, earlier: bool) {
        self.send(step, State::Finished, "", earlier).await;
    }

    pub(super) async fn done(&self, text: &str) {
        self.send("done", State::Done, text, false).await;
    }

    pub(super) async fn warn(&self, step: &str, text: &str) {
        self.send(step, State::Warning, text, false).await;
    }

    pub(super) async fn waiting(&self, step: &str, text: &str) {
        self.send(step, State::Waiting, text, false).await;
    }

    pub(super) fn has_client(&self) -> bool {
        !self.sender.lines.is_closed()
    }

    /// Whether a wait that began at `since` has to end. While a client with a timeout is connected, that is its decision.
    pub(super) fn has_timed_out(&self, since: Duration, now: Duration) -> bool {
        let client_decides = self.sender.client_has_timeout && self.has_client();
        !client_decides && now >= since + STEP_TIMEOUT
    }

    /// Runs `work` as a step, and forwards its latest progress text every second.
    pub(super) async fn during<T>(
        &self,
        step: &str,
        note: &ProgressText,
        work: impl Future<Output = T>,
    ) -> T {
        self.begin(step).await;
        let mut notes = note.subscribe();
        let send = async {
            loop {
                khactl_agent_state::time::pause(Duration::from_secs(1)).await;
                if notes.has_changed().unwrap_or(false) {
                    let text = notes.borrow_and_update().clone();
                    self.waiting(step, &text).await;
                }
            }
        };
        tokio::select! {
            outcome = work => outcome,
            never = send => never,
        }
    }

    async fn send(&self, step: &str, state: State, text: &str, resumed: bool) {
        let line = v1::Progress {
            step: step.to_owned(),
            state: state.into(),
            text: text.to_owned(),
            resumed,
            advanced: false,
        };
        let _ = self.sender.lines.send(Ok(line)).await;
    }
}

/// A step's timeout and the schedule of its progress reports.
#[derive(Debug)]
pub(super) struct StepDeadline<'a> {
    step: &'a str,
    since: Duration,
    reported_at: Duration,
}

impl<'a> StepDeadline<'a> {
    pub(super) fn new(step: &'a str) -> Self {
        let now = khactl_sys::clock::boottime();
        Self {
            step,
            since: now,
            reported_at: now,
        }
    }

    /// Restarts the timeout, for a step that is waiting for an operator.
    pub(super) fn extend(&mut self) {
        self.since = khactl_sys::clock::boottime();
    }

    /// Reports measurable progress, which restarts this timeout and the client's.
    pub(super) async fn advance(&mut self, progress: &Progress<'_>, text: String) {
        *self = Self::new(self.step);
        let line = v1::Progress {
            step: self.step.to_owned(),
            state: State::Waiting.into(),
            text,
            resumed: false,
            advanced: true,
        };
        let _ = progress.sender.lines.send(Ok(line)).await;
    }

    /// Whether it is time to call [`Self::report`].
    pub(super) fn is_due(&self) -> bool {
        khactl_sys::clock::boottime() >= self.reported_at + WAITING_EVERY
    }

    /// Reports what the step is waiting for.
    ///
    /// # Errors
    /// The step has timed out.
    pub(super) async fn report(
        &mut self,
        progress: &Progress<'_>,
        reason: &str,
    ) -> Result<(), AgentError> {
        self.reported_at = khactl_sys::clock::boottime();
        if progress.has_timed_out(self.since, self.reported_at) {
            return Err(AgentError::new(
                codes::STEP_TIMED_OUT,
                format!("wait for {}", self.step),
                reason,
                "fix the cause above; the operation resumes automatically, and you can run the same command to follow it",
            )
            .timed_out());
        }
        progress.waiting(self.step, reason).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_has_no_limit_while_a_client_with_a_timeout_waits() {
        for client_has_timeout in [false, true] {
            let (lines, client) = tokio::sync::mpsc::channel(1);
            let sender = ProgressSender {
                lines,
                client_has_timeout,
            };
            let after = |now| Progress::new(&sender).has_timed_out(Duration::ZERO, now);
            assert_eq!(after(STEP_TIMEOUT), !client_has_timeout);
            drop(client);
            assert!(after(STEP_TIMEOUT) && !after(STEP_TIMEOUT / 2));
        }
    }
}
