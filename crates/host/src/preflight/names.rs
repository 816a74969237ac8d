//! Resolves host names concurrently, with a short timeout.

use khactl_model::preflight::{NameAnswer, NameFacts};
use std::net::ToSocketAddrs as _;
use std::thread;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const TIMEOUT_MS: u64 = 2_000;

/// Resolves this host's name and `others`, and returns the results in that order.
pub async fn names(own: &str, others: &[String]) -> Vec<NameFacts> {
    let mut lookups = JoinSet::new();
    let all = std::iter::once(own).chain(others.iter().map(String::as_str));
    for (at, name) in all.enumerate() {
        let name = name.to_owned();
        lookups.spawn(async move {
            let facts = NameFacts {
                answer: lookup(name.clone()).await,
                own: at == 0,
                name,
            };
            (at, facts)
        });
    }
    let mut facts = lookups.join_all().await;
    facts.sort_by_key(|(at, _)| *at);
    facts.into_iter().map(|(_, facts)| facts).collect()
}

async fn lookup(name: String) -> NameAnswer {
    let (sender, receiver) = oneshot::channel();
    // Use a dedicated thread: the resolver may block for a minute, and the runtime would wait for its own threads when khad exits.
    let started = thread::Builder::new()
        .name("resolve a name".to_owned())
        .spawn(move || {
            // The receiver is gone after a timeout.
            let _ = sender.send(resolve(&name));
        });
    if let Err(error) = started {
        return NameAnswer::Nothing(error.to_string());
    }
    match tokio::time::timeout(Duration::from_millis(TIMEOUT_MS), receiver).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => NameAnswer::Nothing("the resolver stopped unexpectedly".to_owned()),
        Err(_) => NameAnswer::Late(TIMEOUT_MS),
    }
}

fn resolve(name: &str) -> NameAnswer {
    match (name, 0_u16).to_socket_addrs() {
        Ok(found) => {
            let addresses = found.map(|at| at.ip().to_canonical()).collect();
            NameAnswer::Addresses(addresses)
        }
        Err(error) => NameAnswer::Nothing(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_are_ordered_with_the_own_name_first() {
        // Names under "invalid" never resolve (RFC 6761).
        let facts = names("localhost", &["nobody.invalid".to_owned()]).await;
        assert_eq!(
            facts
                .iter()
                .map(|f| (f.name.as_str(), f.own))
                .collect::<Vec<_>>(),
            [("localhost", true), ("nobody.invalid", false)]
        );
        let NameAnswer::Addresses(found) = &facts[0].answer else {
            panic!("{facts:?}");
        };
        assert!(!found.is_empty() && found.iter().all(std::net::IpAddr::is_loopback));
        assert!(
            !matches!(facts[1].answer, NameAnswer::Addresses(_)),
            "{facts:?}"
        );
    }
}
