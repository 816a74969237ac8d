//! Runs the calls that stream their progress.

use khactl_proto::v1;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Response};

use super::access;
use super::admin::{AdminService, ProgressStream};
use crate::error::AgentError;
use crate::net;
use crate::operation::ProgressSender;
use crate::state::agent::Agent;

/// What an operation gets from the call that starts it.
pub(super) struct Call<R> {
    pub agent: Arc<Agent>,
    /// The caller's name in the audit log.
    pub actor: String,
    pub request: R,
    pub progress: ProgressSender,
}

impl AdminService {
    /// Runs an operation to completion and streams its progress. The operation continues if the caller disconnects. Its progress
    /// and its error can quote a component, so they are redacted unless the caller is an admin.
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
        let run = run(Call {
            agent: Arc::clone(&self.agent),
            actor: access::actor(&self.agent, caller),
            request: request.into_inner(),
            progress: ProgressSender {
                lines: sender.clone(),
                client_has_timeout: caller.has_timeout,
            },
        });
        let stopping = self.agent.tasks.stopping();
        self.agent.tasks.spawn(name, async move {
            tokio::select! {
                outcome = run => if let Err(error) = outcome {
                    tracing::warn!(refused = %error, "{name} failed");
                    let _ = sender.send(Err(error.into())).await;
                },
                () = stopping => {}
            }
        });
        let stream = ReceiverStream::new(receiver);
        let Some(redactor) = access::redactor(&self.agent, caller) else {
            return Response::new(Box::pin(stream));
        };
        Response::new(Box::pin(stream.map(move |item| match item {
            Ok(progress) => Ok(v1::Progress {
                text: redactor.text(&progress.text),
                ..progress
            }),
            Err(status) => {
                let mut error = AgentError::from_status(name, &status);
                error.cause = redactor.text(&error.cause);
                Err(error.into())
            }
        })))
    }
}
