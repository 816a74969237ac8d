//! Runs the calls that stream their progress, and cancels those whose client no longer wants them.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use khactl_agent_operation::ProgressSender;
use khactl_agent_pki::issue;
use khactl_agent_state::agent::Agent;
use khactl_agent_state::cancellation::Cancellation;
use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_net as net;
use khactl_plan::operation::how_to_go_on;
use khactl_proto::v1::{self, calls_server::Calls};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

use super::access;
use super::admin::{AdminService, ProgressStream};

/// How long the answer to a cancellation waits for the cleanup, or for the operation's ID.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const CANCELED: &str = "the command was canceled before its operation began";

/// What an operation gets from the call that starts it.
pub(super) struct Call<R> {
    pub agent: Arc<Agent>,
    /// The caller's name in the audit log.
    pub actor: String,
    pub request: R,
    pub progress: ProgressSender,
}

impl AdminService {
    /// Runs an operation and streams its progress. Once it has begun, it continues without its
    /// caller. Its progress and its error can quote a component, so they are redacted unless the
    /// caller is an admin.
    pub(super) fn spawn_operation<R, F>(
        &self,
        request: Request<R>,
        name: &'static str,
        run: impl FnOnce(Call<R>) -> F,
    ) -> Response<ProgressStream>
    where
        F: Future<Output = Result<(), AgentError>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(64);
        let caller = &net::caller(&request);
        let running = Running {
            agent: Arc::clone(&self.agent),
            actor: access::actor(&self.agent, caller),
            name,
            lines: sender.clone(),
            cancellation: Cancellation::default(),
        };
        let run = Box::pin(run(Call {
            agent: Arc::clone(&self.agent),
            actor: running.actor.clone(),
            request: request.into_inner(),
            progress: ProgressSender {
                lines: sender,
                client_has_timeout: caller.has_timeout,
            },
        }));
        // Only the caller learns the ID, so nobody else can cancel the call.
        let id = match issue::entropy::<16>() {
            Ok(random) => hex::encode(random),
            Err(error) => return Response::new(Box::pin(tokio_stream::once(Err(error.into())))),
        };
        let (leave, left) = oneshot::channel();
        calls(&self.agent).insert(id.clone(), leave);
        let header = id.parse().expect("it has only hexadecimal digits");
        self.agent.tasks.spawn_until_stop(name, async move {
            if let Err(error) = running.drive(run, left).await {
                tracing::warn!(refused = %error, "{name} failed");
                running.end_stream(error).await;
            }
            calls(&running.agent).remove(&id);
        });
        let stream = ReceiverStream::new(receiver);
        let stream: ProgressStream = match access::redactor(&self.agent, caller) {
            None => Box::pin(stream),
            Some(redactor) => Box::pin(stream.map(move |item| match item {
                Ok(progress) => Ok(v1::Progress {
                    text: redactor.text(&progress.text),
                    ..progress
                }),
                Err(status) => {
                    let mut error = AgentError::from_status(name, &status);
                    error.cause = redactor.text(&error.cause);
                    Err(error.into())
                }
            })),
        };
        let mut response = Response::new(stream);
        response
            .metadata_mut()
            .insert(khactl_proto::CALL_HEADER, header);
        response
    }
}

#[tonic::async_trait]
impl Calls for AdminService {
    async fn leave(
        &self,
        request: Request<v1::LeaveCallRequest>,
    ) -> Result<Response<v1::LeaveCallResponse>, Status> {
        let v1::LeaveCallRequest { call, cancel } = request.into_inner();
        // The stream of a call that has ended has its outcome already.
        if let Some(leave) = calls(&self.agent).remove(&call) {
            let _ = leave.send(cancel);
        }
        Ok(Response::new(v1::LeaveCallResponse {}))
    }
}

fn calls(agent: &Agent) -> MutexGuard<'_, BTreeMap<String, oneshot::Sender<bool>>> {
    agent.calls.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The agent's side of a call.
struct Running {
    agent: Arc<Agent>,
    actor: String,
    name: &'static str,
    lines: mpsc::Sender<Result<v1::Progress, Status>>,
    cancellation: Cancellation,
}

impl Running {
    /// Runs `work` until it ends or is canceled. `left` tells whether a client that leaves cancels.
    async fn drive(
        &self,
        work: impl Future<Output = Result<(), AgentError>>,
        left: oneshot::Receiver<bool>,
    ) -> Result<(), AgentError> {
        let mut work = Box::pin(self.cancellation.scope(work));
        let cancels = tokio::select! {
            biased;
            Ok(cancels) = left => cancels,
            () = self.lines.closed() => true,
            outcome = &mut work => return outcome,
        };
        if !cancels {
            return work.await;
        }
        if !self.cancellation.cancel() {
            // If the beginning is refused meanwhile, that is the answer.
            tokio::select! {
                outcome = &mut work => return outcome,
                _ = tokio::time::timeout(ANSWER_WITHIN, self.cancellation.described()) => {}
            }
            return tokio::join!(work, self.end_stream(self.continues())).0;
        }
        let mut cleanup = pin!(async move {
            tokio::select! {
                biased;
                () = self.cancellation.droppable() => {}
                _ = &mut work => {}
            }
            drop(work);
            Box::pin(self.undo()).await
        });
        if let Ok(canceled) = tokio::time::timeout(ANSWER_WITHIN, &mut cleanup).await {
            return Err(canceled);
        }
        let early = self.canceled("khad is still cleaning up");
        Err(tokio::join!(cleanup, self.end_stream(early)).0)
    }

    /// Reverts the preparation of a canceled command, and returns the answer to its client.
    async fn undo(&self) -> AgentError {
        let undo = self.cancellation.standing().undo;
        let Some(((command, result), member)) = undo.zip(self.agent.member()) else {
            return self.canceled("nothing was changed");
        };
        match member.cluster.propose(&self.actor, command).await {
            Ok(_) => self.canceled(&result),
            Err(error) => AgentError {
                advice: "`khactl status` shows what the command has left".to_owned(),
                ..self.canceled(&format!("its preparation was not undone: {}", error.cause))
            },
        }
    }

    fn canceled(&self, result: &str) -> AgentError {
        AgentError::new(
            codes::COMMAND_CANCELED,
            self.name,
            format!("{CANCELED}; {result}"),
            "run the command again to start over",
        )
    }

    fn continues(&self) -> AgentError {
        let standing = self.cancellation.standing();
        let state = self.agent.member().map(|member| member.cluster.state());
        let journaled = state.zip(standing.operation).and_then(|(state, id)| {
            let (_, running) = state.running_operations().find(|(other, _)| *other == id)?;
            let what = format!("operation {id} ({})", running.kind.as_str());
            Some((what, how_to_go_on(&state, id)))
        });
        let (what, advice) = journaled.unwrap_or_else(|| {
            let unlisted = "it can be aborted only if `khactl operation list` shows it as running";
            let way_back = standing.way_back.as_deref().unwrap_or(unlisted);
            let advice = format!("`khactl status` shows its progress; {way_back}");
            ("its work".to_owned(), advice)
        });
        let cause = format!("the command was interrupted, but {what} has begun and continues");
        AgentError::new(codes::COMMAND_CONTINUES, self.name, cause, advice)
    }

    async fn end_stream(&self, error: AgentError) {
        let _ = self.lines.send(Err(error.into())).await;
    }
}
