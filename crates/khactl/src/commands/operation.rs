//! Follows the progress of an operation, such as `init` or `join`, until it is done.

use std::time::Duration;

use khactl_errors::codes;
use khactl_lab::measure::now_us;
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
    let following = async {
        let refused = |status: Status| failure(agent, operation, &status);
        let mut stream = answer.await.map_err(refused)?.into_inner();
        let mut steps = Steps::new(operation, output.is_live(), || {
            Duration::from_micros(now_us())
        });
        let mut output_open = true;
        while let Some(progress) = stream.message().await.map_err(refused)? {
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
    match tokio::time::timeout(timeout, following).await {
        Ok(outcome) => outcome,
        Err(_) => Err(Failure::new(
            codes::COMMAND_TIMED_OUT,
            operation,
            format!("not ready after {}", timespan::show(timeout)),
            format!(
                "the operation is still running; see `khactl status`, or rerun the same {operation} \
                 command to follow it"
            ),
        )
        .timed_out()),
    }
}
