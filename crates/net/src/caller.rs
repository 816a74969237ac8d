//! The authenticated caller of a request.

use std::net::SocketAddr;

use tonic::{Code, Request, Status};

use super::identity::Identity;
use khactl_errors::codes;
use khactl_proto::{status, v1::Refusal};

/// The other end of the connection that a request came over.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub identity: Identity,
    /// Whether the caller is local root, on the Unix socket.
    pub local: bool,
    /// SHA-256 of its certificate's public key, in hexadecimal; none without a certificate.
    pub key_pin: Option<String>,
    /// See [`khactl_pki::CertFacts::restored_at_ms`].
    pub restored_at_ms: i64,
    /// See [`khactl_pki::CertFacts::lifetime`]; `None` without a certificate.
    pub lifetime: Option<std::time::Duration>,
    /// The remote address; `None` on the Unix socket.
    pub address: Option<SocketAddr>,
    /// See [`khactl_proto::TIMED_CLIENT`].
    pub has_timeout: bool,
}

/// The caller of a request; anonymous if the transport attached none.
pub fn caller<T>(request: &Request<T>) -> Caller {
    let agent = request.metadata().get("user-agent");
    let timed = khactl_proto::TIMED_CLIENT.as_bytes();
    let known = request.extensions().get::<Caller>().cloned();
    Caller {
        has_timeout: agent.is_some_and(|agent| agent.as_bytes().starts_with(timed)),
        ..known.unwrap_or_default()
    }
}

/// The role of a request's caller.
pub fn identity<T>(request: &Request<T>) -> Identity {
    caller(request).identity
}

/// The calling host's name.
///
/// # Errors
/// `PermissionDenied` (KHA0401) for everyone who is not a host's agent.
pub fn require_host<T>(request: &Request<T>) -> Result<String, Status> {
    match identity(request) {
        Identity::Host { name } => Ok(name),
        other => Err(denied(
            &other,
            "a control-plane host's certificate",
            "Only agents can make this call; use khactl instead",
        )),
    }
}

/// `PermissionDenied` (KHA0401).
pub fn denied(who: &Identity, needed: &str, advice: &str) -> Status {
    status(
        Code::PermissionDenied,
        &Refusal {
            code: codes::PERMISSION_DENIED.into(),
            doing: "check the caller's role".into(),
            wrong: format!("this call needs {needed}; the caller is {who}"),
            advice: advice.into(),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_without_a_known_connection_is_anonymous() {
        let request = Request::new(());
        assert_eq!(identity(&request), Identity::None);
        assert!(!caller(&request).local);
        assert_eq!(
            require_host(&request).unwrap_err().code(),
            Code::PermissionDenied
        );
    }

    #[test]
    fn an_admin_is_not_a_host() {
        let mut request = Request::new(());
        request.extensions_mut().insert(Caller {
            restored_at_ms: 0,
            lifetime: None,
            identity: Identity::Admin { name: "ann".into() },
            local: false,
            key_pin: None,
            address: None,
            has_timeout: false,
        });

        assert!(require_host(&request).is_err());
    }
}
