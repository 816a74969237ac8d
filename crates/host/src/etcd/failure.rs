//! Classifies etcd errors as transient or permanent.

use std::fmt;

use tonic::{Code, Status};

/// Kinds of failure that callers treat differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EtcdFailure {
    /// No endpoint answered.
    Unreachable,
    /// No answer within the deadline, or etcd's own deadline passed.
    TimedOut,
    /// There is no leader, or it is just changing.
    NoLeader,
    /// Not every voter has been connected for long enough (5 s) for a change of members.
    Unhealthy,
    /// The membership change would risk the loss of quorum.
    NotEnoughStarted,
    /// The learner has not caught up yet.
    LearnerBehind,
    /// Another learner has to be promoted first.
    TooManyLearners,
    /// A member with these peer URLs exists: an earlier call may have got through.
    PeerUrlExists,
    /// There is no such member.
    MemberNotFound,
    /// The member to promote is already a voter.
    NotALearner,
    /// The request went to a learner, which cannot serve it.
    AskedALearner,
    /// Anything else.
    Refused,
}

impl EtcdFailure {
    /// Whether the same call may succeed later without intervention.
    pub fn is_retryable(self) -> bool {
        match self {
            Self::Unreachable
            | Self::TimedOut
            | Self::NoLeader
            | Self::Unhealthy
            | Self::NotEnoughStarted
            | Self::LearnerBehind
            | Self::TooManyLearners
            | Self::AskedALearner => true,
            Self::PeerUrlExists | Self::MemberNotFound | Self::NotALearner | Self::Refused => false,
        }
    }

    /// Classifies by message, because status codes do not distinguish these cases. The messages are from `api/v3rpc/rpctypes/error.go`
    /// and are the same in 3.4 and 3.5.
    pub(super) fn of(status: &Status) -> Self {
        let text = status.message();
        let has = |part: &str| text.contains(part);
        if has("learner member which is in sync with leader") {
            Self::LearnerBehind
        } else if has("can only promote a learner member") {
            Self::NotALearner
        } else if has("too many learner members") {
            Self::TooManyLearners
        } else if has("not supported for learner") {
            Self::AskedALearner
        } else if has("unhealthy cluster") {
            Self::Unhealthy
        } else if has("not enough started members") {
            Self::NotEnoughStarted
        } else if has("Peer URLs already exists") || has("member ID already exist") {
            Self::PeerUrlExists
        } else if has("member not found") {
            Self::MemberNotFound
        } else if has("no leader") || has("not leader") || has("leader changed") {
            Self::NoLeader
        } else if has("request timed out") || status.code() == Code::DeadlineExceeded {
            Self::TimedOut
        } else if matches!(status.code(), Code::Unavailable | Code::Cancelled)
            || is_transport(status)
        {
            // `Cancelled` means that the connection closed during the call. With TLS 1.3, that is how a client learns that its
            // certificate was rejected.
            Self::Unreachable
        } else {
            Self::Refused
        }
    }

    /// Whether to retry at another endpoint. That is safe even if the first one received the request: etcd rejects a second addition,
    /// removal or promotion of the same member.
    pub(super) fn try_next_endpoint(self) -> bool {
        matches!(
            self,
            Self::Unreachable | Self::AskedALearner | Self::NoLeader
        )
    }
}

/// A connection that broke is reported by the transport, with any code.
fn is_transport(status: &Status) -> bool {
    std::error::Error::source(status)
        .is_some_and(|source| source.downcast_ref::<tonic::transport::Error>().is_some())
}

impl fmt::Display for EtcdFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "unreachable; check that etcd is running and its certificate is valid",
            Self::TimedOut => "timed out; try again",
            Self::NoLeader => "etcd has no leader; try again",
            Self::Unhealthy => "not all voters have been connected for 5 s; try again, or remove the failed member",
            Self::NotEnoughStarted => "too few members are running for this change; start them or remove the failed member",
            Self::LearnerBehind => "the learner has not caught up yet; try again",
            Self::TooManyLearners => "another learner must be promoted first; try again afterwards",
            Self::PeerUrlExists => "a member with these peer URLs exists; list the members",
            Self::MemberNotFound => "there is no such member; list the members",
            Self::NotALearner => "the member is already a voter",
            Self::AskedALearner => "a learner cannot serve this request; send it to a voter",
            Self::Refused => "etcd rejected the request",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: Code, text: &str) -> EtcdFailure {
        EtcdFailure::of(&Status::new(code, text))
    }

    #[test]
    fn a_lagging_learner_is_distinguished_from_a_voter() {
        let behind = failure(
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        );
        assert_eq!(behind, EtcdFailure::LearnerBehind);
        assert!(behind.is_retryable());
        let voter = failure(
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member",
        );
        assert_eq!(voter, EtcdFailure::NotALearner);
        assert!(!voter.is_retryable());
    }

    #[test]
    fn an_unhealthy_cluster_is_a_status_and_an_unknown_member_an_error() {
        for (code, text) in [
            (Code::Unavailable, "etcdserver: unhealthy cluster"),
            (
                Code::FailedPrecondition,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (
                Code::FailedPrecondition,
                "etcdserver: too many learner members in cluster",
            ),
            (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (Code::Unavailable, "etcdserver: leader changed"),
            (Code::Unavailable, "tcp connect error"),
        ] {
            assert!(failure(code, text).is_retryable(), "{text}");
        }
        for (code, text) in [
            (Code::NotFound, "etcdserver: member not found"),
            (
                Code::FailedPrecondition,
                "etcdserver: Peer URLs already exists",
            ),
            (Code::PermissionDenied, "etcdserver: permission denied"),
        ] {
            assert!(!failure(code, text).is_retryable(), "{text}");
        }
    }
}
