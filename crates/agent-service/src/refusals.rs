//! Records refused calls in the audit trail, at a bounded rate. It reads the responses, so it covers every service of a listener.

use std::sync::{Arc, PoisonError};

use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::event::{self, Event};
use khactl_net::{self as net, Caller};
use tonic::service::Routes;
use tonic::{Code, Status};

/// The refusals of a caller's certificate or token that do not have the gRPC code `PermissionDenied`.
const OF_CREDENTIALS: [&str; 7] = [
    codes::TOKEN_UNKNOWN,
    codes::TOKEN_EXPIRED,
    codes::TOKEN_REVOKED,
    codes::TOKEN_USED_UP,
    codes::TOKEN_FOR_OTHER_HOST,
    codes::HOST_REMOVED,
    codes::CALLER_NOT_MEMBER,
];
/// The caller chooses the path.
const CALL_CHARS_MAX: usize = 80;

pub fn recorded(member: &Arc<Member>, routes: Routes) -> Routes {
    let layer = middleware::from_fn_with_state(Arc::clone(member), observe);
    routes.into_axum_router().layer(layer).into()
}

async fn observe(State(member): State<Arc<Member>>, request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>().cloned();
    let uri = request.uri().clone();
    let response = next.run(request).await;
    // A call that fails before its first message has its status in the headers.
    if let Some(status) = Status::from_header_map(response.headers()) {
        let refusal = net::refusal(&status).unwrap_or_default();
        if status.code() == Code::PermissionDenied || OF_CREDENTIALS.contains(&&*refusal.code) {
            let call = uri.path().trim_start_matches("/khactl.v1.");
            record(&member, &caller.unwrap_or_default(), call, &refusal.wrong);
        }
    }
    response
}

pub(super) fn record(member: &Member, caller: &Caller, call: &str, cause: &str) {
    let call: String = call.chars().take(CALL_CHARS_MAX).collect();
    let from = caller.address.map(|it| format!(" from {}", it.ip()));
    let (from, host) = (from.unwrap_or_default(), &member.cluster.record.host_name);
    let actor = match caller.identity.user() {
        Some((name, _)) => format!("{name}@{host}"),
        None => format!("{}@{host}", caller.identity),
    };
    let rate = member.monitoring.refusal_rate.lock();
    let admitted = rate.unwrap_or_else(PoisonError::into_inner).admit(
        &format!("{actor}{from}"),
        &format!("{call} {cause}"),
        time::boot_ms(),
    );
    let Some(omitted) = admitted else { return };
    tracing::info!(actor, omitted, cause, "refused {call}{from}");
    let message = if omitted == 0 {
        format!("{call}{from}")
    } else {
        let others =
            khactl_errors::counted(omitted, "earlier refusal has", "earlier refusals have");
        format!("{call}{from}; {others} no event")
    };
    member.monitoring.record(Event {
        actor,
        cause: cause.to_owned(),
        ..Event::new(time::wall_ms(), host, event::DENIED, message)
    });
}
