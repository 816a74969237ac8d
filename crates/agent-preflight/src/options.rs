//! Validates a preflight request.

use std::net::IpAddr;

use khactl_agent_state::error::AgentError;
use khactl_errors::codes;
use khactl_proto::v1::PreflightRequest;

/// An upper bound on the number of hosts in a cluster.
const PEERS_MAX: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// If empty, only the checks that need no spec are run.
    pub spec_yaml: String,
    /// The spec's file name, for messages.
    pub file: String,
    /// This host is about to join a cluster, so it may lack what it can fetch from the members.
    pub joins: bool,
    /// It joins as a witness.
    pub witness: bool,
    /// The hosts that this one must reach. A member uses the cluster's hosts instead.
    pub peers: Vec<IpAddr>,
}

impl TryFrom<PreflightRequest> for Options {
    type Error = AgentError;

    fn try_from(request: PreflightRequest) -> Result<Self, AgentError> {
        let to_error = |cause: String| {
            let advice = format!("specify the IP addresses of at most {PEERS_MAX} hosts");
            AgentError::new(codes::PEERS_INVALID, "check this host", cause, advice)
        };
        if request.peers.len() > PEERS_MAX {
            return Err(to_error(format!(
                "too many hosts to check: {}",
                request.peers.len()
            )));
        }
        let peers = request.peers.iter().map(|peer| {
            let address = peer.parse::<IpAddr>();
            address.map_err(|_| to_error(format!("{peer:?} is not an IP address")))
        });
        Ok(Self {
            peers: peers.collect::<Result<_, _>>()?,
            spec_yaml: request.spec_yaml,
            file: request.file,
            joins: request.joins,
            witness: request.witness,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(peers: &[&str]) -> Result<Options, AgentError> {
        Options::try_from(PreflightRequest {
            joins: true,
            peers: peers.iter().map(|peer| (*peer).to_owned()).collect(),
            ..PreflightRequest::default()
        })
    }

    #[test]
    fn peers_are_addresses_and_no_more_than_a_cluster_has() {
        let options = of(&["10.77.0.12", "fd00::12"]).unwrap();
        assert_eq!(options.peers.len(), 2);
        assert!(options.joins);
        let error = of(&["cp2"]).unwrap_err();
        assert_eq!(error.code, "KHA1118");
        assert!(error.cause.contains("cp2"), "{error}");
        assert!(of(&["10.77.0.12"; PEERS_MAX]).is_ok());
        let error = of(&["10.77.0.12"; PEERS_MAX + 1]).unwrap_err();
        assert_eq!(error.code, "KHA1118");
    }
}
