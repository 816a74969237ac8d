//! Follows the progress of an operation, such as `init` or `join`, until it is done.

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use khactl_errors::codes;
use khactl_lab::measure::now_us;
use khactl_proto::STEP_TIMEOUT;
use khactl_proto::v1::Progress;
use khactl_proto::v1::progress::State;
use tonic::{Response, Status, Streaming};

use crate::connection::Agent;
use crate::failure::{Exit, Failure};
use crate::output::{Output, line};
use crate::progress::Steps;
use crate::refusal::failure;
use crate::timespan;

/// Shows the progress of `operation` until it is done; `answer` is the call that starts it.
pub(super) async fn follow(
    operation: &'static str,
    agent: &Agent,
    answer: impl Future<Output = Result<Response<Streaming<Progress>>, Status>>,
    timeout: Duration,
    output: Output,
) -> Result<(), Failure> {
    follow_until(None, operation, agent, answer, timeout, output).await
}

/// Like `follow`, but returns early once the step `last` has finished.
pub(super) async fn follow_until(
    last: Option<&str>,
    operation: &'static str,
    agent: &Agent,
    answer: impl Future<Output = Result<Response<Streaming<Progress>>, Status>>,
    timeout: Duration,
    output: Output,
) -> Result<(), Failure> {
    let now = || Duration::from_micros(now_us());
    let wait = RefCell::new(Wait::new(now()));
    let following = async {
        let refused = |status: Status| failure(agent, operation, &status);
        let mut stream = answer.await.map_err(refused)?.into_inner();
        let mut steps = Steps::new(operation, output.is_live(), now);
        let mut output_open = true;
        while let Some(progress) = stream.message().await.map_err(refused)? {
            wait.borrow_mut().observe(&progress, now());
            match if output_open {
                steps.show(&progress)
            } else {
                Ok(())
            } {
                // The reader has closed the pipe (`| grep -q`). Keep following, so that the exit code reflects the outcome.
                Err(failure) if Exit::of(&failure) == Exit::OutputClosed => output_open = false,
                shown => shown?,
            }
            if progress.state() == State::Done {
                return Ok(());
            }
            if progress.state() == State::Finished && last == Some(progress.step.as_str()) {
                return line(&format!(
                    "{operation}: continuing in the background; `khactl status` shows the progress"
                ));
            }
        }
        Err(Failure::new(
            codes::AGENT_DISCONNECTED,
            operation,
            "the agent stopped before the operation finished",
            format!("rerun the same {operation} command to resume"),
        ))
    };
    let mut following = pin!(following);
    loop {
        let left = timeout.saturating_sub(now().saturating_sub(wait.borrow().advanced_at));
        if left.is_zero() {
            return Err(wait.borrow().failure(operation, timeout, now()));
        }
        if let Ok(outcome) = tokio::time::timeout(left, &mut following).await {
            return outcome;
        }
    }
}

/// What a command is waiting for, and since when.
struct Wait {
    /// The command's start, or the last measurable progress. The timeout counts from here.
    advanced_at: Duration,
    /// The current step's start, or its last measurable progress.
    step_at: Duration,
    reason: Option<String>,
}

impl Wait {
    fn new(now: Duration) -> Self {
        Self {
            advanced_at: now,
            step_at: now,
            reason: None,
        }
    }

    fn observe(&mut self, progress: &Progress, now: Duration) {
        match progress.state() {
            State::Waiting if progress.advanced => *self = Self::new(now),
            State::Waiting => self.reason = Some(progress.text.clone()),
            State::Started | State::Finished => (self.step_at, self.reason) = (now, None),
            State::Warning | State::Done => {}
        }
    }

    fn failure(&self, operation: &str, timeout: Duration, now: Duration) -> Failure {
        let stuck = self.reason.is_some() && now.saturating_sub(self.step_at) >= STEP_TIMEOUT;
        let code = if stuck {
            codes::STEP_TIMED_OUT
        } else {
            codes::COMMAND_TIMED_OUT
        };
        let reason = self.reason.as_ref().map(|reason| format!(": {reason}"));
        let cause = format!(
            "not ready after {}{}",
            timespan::show(timeout),
            reason.unwrap_or_default()
        );
        let advice = format!(
            "the operation is still running; see `khactl status`, or rerun the same {operation} command to follow it"
        );
        Failure::new(code, operation, cause, advice).timed_out()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(advanced: bool) -> Progress {
        Progress {
            state: State::Waiting.into(),
            text: "for etcd".into(),
            advanced,
            ..Progress::default()
        }
    }

    #[test]
    fn only_measurable_progress_restarts_the_timeout() {
        let mut wait = Wait::new(Duration::ZERO);
        for progress in [Progress::default(), waiting(false)] {
            wait.observe(&progress, Duration::from_mins(1));
            assert_eq!(wait.advanced_at, Duration::ZERO);
        }
        wait.observe(&waiting(true), Duration::from_mins(2));
        assert_eq!(wait.advanced_at, Duration::from_mins(2));
    }

    #[test]
    fn a_step_that_has_waited_ten_minutes_has_its_own_code() {
        let mut wait = Wait::new(Duration::ZERO);
        wait.observe(&Progress::default(), Duration::from_mins(6));
        wait.observe(&waiting(false), Duration::from_mins(7));
        for (minutes, code) in [(15, codes::COMMAND_TIMED_OUT), (16, codes::STEP_TIMED_OUT)] {
            let timeout = Duration::from_mins(minutes);
            let failure = wait.failure("restart", timeout, timeout);
            assert_eq!(failure.code, code);
            assert!(failure.cause.ends_with(": for etcd"), "{}", failure.cause);
        }
    }
}
