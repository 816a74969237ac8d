//! The agent's own certificate: replaced in good time, while connections are served. The key stays the one that the host
//! was admitted with, since the others know the host by it.
//!
//! ```text
//! good ──two thirds of its life──► due: the leader signs ─┐
//!   ▲                                                     ├─► written ─► shown from the next handshake on
//!   └── not valid now: no other host listens, so this one ┘
//!       signs for itself what its record entitles it to
//! ```
//!
//! So a cluster whose hosts were all switched off until their certificates had ended finds itself again. A host whose clock is
//! wrong until the network sets it, as where the board keeps no time, goes on with what it has.

use khactl_model::state::ClusterState;
use khactl_model::status::Problem;
use khactl_pki::{LeafFacts, LeafKey, LeafKind, Pin};
use khactl_plan::keys::is_superseded;
use khactl_plan::renewal_s;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::error::{AgentError, chain};
use crate::net::{LiveCertificate, TlsFiles};
use crate::pki::{issue, trust};
use crate::state::agent::Agent;
use crate::state::local_store::LocalStore;
use crate::state::node::Node;
use crate::state::views::AgentCertificate;
use crate::time;
use crate::time::now_s;

const DOING: &str = "renew the agent's own certificate";
/// A good one is looked at so often, and once more when the wall clock has stepped.
const LOOK_EVERY: Duration = Duration::from_mins(1);
/// The wall clock is compared with the boot clock so often.
const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// What they part by in a minute where nobody sets the wall clock is far less. In milliseconds.
const STEP_MS: u64 = 2_000;
/// The revision of the keys is compared so often.
const KEYS_EVERY: Duration = Duration::from_millis(250);
/// After a renewal that failed.
const AGAIN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    Renewal,
    /// Nobody believes it.
    AnotherAtOnce,
}

impl Need {
    fn of(leaf: &LeafFacts, host_id: u64, now_s: i64) -> Self {
        if now_s < leaf.not_before_s || now_s >= leaf.not_after_s {
            Self::AnotherAtOnce
        } else if now_s >= renewal_s(leaf.not_before_s, leaf.not_after_s, host_id) {
            Self::Renewal
        } else {
            Self::Nothing
        }
    }
}

/// Looks after the certificate that `live` shows.
pub(crate) fn spawn(agent: &Arc<Agent>, node: &Arc<Node>, live: Arc<LiveCertificate>) {
    let stopping = agent.tasks.stopping();
    let (store, node) = (agent.store.clone(), Arc::clone(node));
    agent.tasks.spawn("renew the certificate", async move {
        tokio::select! {
            () = keep(&store, &node, &live) => {}
            () = stopping => {}
        }
    });
}

/// Ends when this host is none of the cluster's any more: then its keys go.
async fn keep(store: &LocalStore, node: &Node, live: &LiveCertificate) {
    while node.membership.removed().is_none() {
        let revision = keys_revision(node);
        let outcome = follow(store, node, live, revision.is_some()).await;
        let pause = if outcome.is_ok() { LOOK_EVERY } else { AGAIN };
        tell(node, outcome, revision);
        let rotated = async {
            while keys_revision(node) == revision {
                time::pause(KEYS_EVERY).await;
            }
        };
        tokio::select! {
        () = rest(pause) => {}
        () = rotated => {}
        }
    }
}

/// `None` until a quorum has confirmed the state: an outdated one would bring back a CA that has been dropped.
fn keys_revision(node: &Node) -> Option<u64> {
    let confirmed = node.confirmed.load(Ordering::Acquire);
    confirmed.then(|| node.state().keys.revision)
}

async fn follow(
    store: &LocalStore,
    node: &Node,
    live: &LiveCertificate,
    confirmed: bool,
) -> Result<i64, AgentError> {
    let state = node.state();
    let rotated = confirmed && state.keys.revision > 0;
    if rotated {
        trust::follow_cas(store, live, &state).await?;
    }
    let not_after_s = look(store, node, live, rotated).await?;
    if rotated {
        trust::fetch_sealing_keys(store, node, &state).await?;
    }
    Ok(not_after_s)
}

/// Lets time pass, or less of it if the wall clock steps: a certificate that was good may be none by another clock.
async fn rest(pause: Duration) {
    let ahead_ms = || time::wall_ms().saturating_sub_unsigned(time::boot_ms());
    let began_ms = ahead_ms();
    let ends = khactl_sys::clock::boottime() + pause;
    while khactl_sys::clock::boottime() < ends && ahead_ms().abs_diff(began_ms) < STEP_MS {
        time::pause(COMPARE_EVERY).await;
    }
}

/// Looks once, and renews what needs it. Gives when the one ends that is shown then.
async fn look(
    store: &LocalStore,
    node: &Node,
    live: &LiveCertificate,
    rotated: bool,
) -> Result<i64, AgentError> {
    let files = store.tls().await?;
    let facts = facts_of(&files.cert_pem)?;
    let host_id = node.member.host_id;
    // The other hosts verify a new address by this certificate before they record it.
    let address = node.member.address;
    let has_address = facts.sans.iter().any(|san| san.parse() == Ok(address));
    let superseded = || {
        let state = node.state();
        let issuer = issue::issuer_of(&state, &files.cert_pem);
        issuer.is_none_or(|ca| is_superseded(&state, &ca, facts.not_before_s, now_s()))
    };
    let need = match Need::of(&facts, host_id, now_s()) {
        _ if !has_address => Need::AnotherAtOnce,
        Need::Nothing if rotated && superseded() => Need::Renewal,
        need => need,
    };
    if need == Need::Nothing {
        return Ok(facts.not_after_s);
    }
    node.leaf
        .send_modify(|known| known.not_after_s = Some(facts.not_after_s));
    let key = LeafKey::from_pem("agent", &files.key_pem)
        .map_err(|error| issue::pki_refused(DOING, &error))?;
    let host_name = &node.member.host_name;
    let csr_pem = key
        .request(host_name)
        .map_err(|error| issue::pki_refused(DOING, &error))?;
    let leaf = LeafKind::Agent.name();
    let certificate_pem = match need {
        Need::AnotherAtOnce => {
            require_a_time_of_the_cluster(&facts_of(&files.ca_pem)?, now_s())?;
            let mut state = ClusterState::clone(&node.state());
            if let Some(host) = state.hosts.get_mut(host_name) {
                host.address = address;
            }
            issue::sign(&state, &node.sealing(), host_name, leaf, &csr_pem)?
        }
        _ if node.raft.leader().is_none() => {
            return Err(AgentError::new(
                "KHA3014",
                DOING,
                "the agents have no leader to sign it",
                "run `khactl status` to check the agents",
            ));
        }
        _ => issue::signed(node, leaf, csr_pem).await?,
    };
    let not_after_s = take(
        store,
        live,
        files,
        &certificate_pem,
        key.pin(),
        (host_id, now_s()),
    )
    .await?;
    tracing::info!(
        before = time::wall_text(facts.not_after_s * 1000),
        now = time::wall_text(not_after_s * 1000),
        "the agent's certificate was renewed"
    );
    Ok(not_after_s)
}

/// Puts a new certificate into the old one's place, on the disk and in service, if it is this key's and any better.
async fn take(
    store: &LocalStore,
    live: &LiveCertificate,
    files: TlsFiles,
    certificate_pem: &str,
    key: Pin,
    (host_id, now_s): (u64, i64),
) -> Result<i64, AgentError> {
    let new = facts_of(certificate_pem)?;
    if new.pin != key {
        return Err(untimely(DOING, &new, now_s));
    }
    require_timely(DOING, &new, host_id, now_s)?;
    let files = TlsFiles {
        cert_pem: format!("{certificate_pem}{}", files.ca_pem),
        ..files
    };
    // First on the disk: a start after a crash shows the same.
    store.save_certificate(&files.cert_pem).await?;
    live.replace(&files).map_err(|error| {
        AgentError::new(
            "KHA3040",
            DOING,
            chain(&error),
            "report this as a bug if it persists",
        )
    })?;
    Ok(new.not_after_s)
}

/// Refuses a new certificate that is not good yet, or due to be renewed already: the one before may be better.
///
/// # Errors
/// This host's clock, or that of whoever signed it, is wrong.
pub(crate) fn require_timely(
    doing: &str,
    new: &LeafFacts,
    host_id: u64,
    now_s: i64,
) -> Result<(), AgentError> {
    if Need::of(new, host_id, now_s) == Need::Nothing {
        return Ok(());
    }
    Err(untimely(doing, new, now_s))
}

fn untimely(doing: &str, new: &LeafFacts, now_s: i64) -> AgentError {
    AgentError::new(
        "KHA3064",
        doing,
        format!(
            "the new certificate is valid from {} to {}, but this host's time is {}",
            time::wall_text(new.not_before_s * 1000),
            time::wall_text(new.not_after_s * 1000),
            time::wall_text(now_s * 1000)
        ),
        "compare this host's clock with the leader's; the agent retries automatically",
    )
}

fn facts_of(pem: &str) -> Result<LeafFacts, AgentError> {
    LeafFacts::from_pem(pem).map_err(|error| issue::pki_refused(DOING, &error))
}

/// By a clock that stands before the cluster's own beginning a good certificate would give way to one that nobody believes, this
/// host neither, as soon as the clock is right.
fn require_a_time_of_the_cluster(authority: &LeafFacts, now_s: i64) -> Result<(), AgentError> {
    if now_s >= authority.not_before_s {
        return Ok(());
    }
    Err(AgentError::new(
        "KHA3064",
        DOING,
        format!(
            "this host's time is {}, but the cluster's CA is valid only from {}",
            time::wall_text(now_s * 1000),
            time::wall_text(authority.not_before_s * 1000)
        ),
        "synchronize this host's clock with NTP; the agent keeps using its current certificate",
    ))
}

/// Logs a problem once, and lets whoever reports see it.
fn tell(node: &Node, outcome: Result<i64, AgentError>, revision: Option<u64>) {
    node.leaf.send_if_modified(|known| {
        let told = match outcome {
            Ok(not_after_s) => AgentCertificate {
                not_after_s: Some(not_after_s),
                problem: None,
                keys_revision: revision.unwrap_or(0),
            },
            Err(refused) => AgentCertificate {
                not_after_s: known.not_after_s,
                problem: Some(problem(&node.member.host_name, &refused)),
                keys_revision: 0,
            },
        };
        if *known == told {
            return false;
        }
        if let Some(problem) = &told.problem {
            tracing::warn!(code = problem.code, "{}", problem.text);
        }
        *known = told;
        node.changed.notify_one();
        true
    });
}

fn problem(host: &str, refused: &AgentError) -> Problem {
    if refused.code == trust::NO_SEALING_KEY {
        return crate::error::problem(host, refused);
    }
    Problem {
        code: "KHA3063".to_owned(),
        host: host.to_owned(),
        text: format!(
            "the agent's own certificate is due for renewal, but has not been renewed: {} ({})",
            refused.wrong, refused.code
        ),
        advice: refused.advice.clone(),
    }
}

#[cfg(test)]
mod tests {
    use khactl_pki::{Authority, AuthorityName, CheckedRequest, LeafProfile, SealingKey, Serial};
    use rustls::client::ResolvesClientCert;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::config::Config;

    const DAY_S: i64 = 24 * 3600;
    /// Some time in 2027.
    const NOW_S: i64 = 1_800_000_000;
    const ID: u64 = 1;

    fn leaf(authority: &Authority, key: &LeafKey, begins_s: i64) -> String {
        let request = CheckedRequest::from_pem(&key.request("cp1").unwrap()).unwrap();
        let profile = LeafProfile {
            issuer: AuthorityName::Agents,
            common_name: "khactl:host:cp1".to_owned(),
            organization: Some("khactl:hosts".into()),
            sans: Vec::new(),
            server: true,
            client: true,
        };
        authority
            .sign(&request, &profile, begins_s, Serial::new([7; 16]))
            .unwrap()
    }

    struct Bench {
        authority: Authority,
        key: LeafKey,
        store: LocalStore,
        live: Arc<LiveCertificate>,
        _directory: tempfile::TempDir,
    }

    impl Bench {
        /// A host whose certificate began so long ago.
        async fn with_a_leaf_of(age_s: i64) -> Self {
            let serial = Serial::new([1; 16]);
            let authority =
                Authority::generate(AuthorityName::Agents, "prod", NOW_S - age_s, serial).unwrap();
            let key = LeafKey::generate("agent").unwrap();
            let directory = tempfile::tempdir().unwrap();
            let below = |name: &str| directory.path().join(name);
            let store = LocalStore::new(&Config {
                data_dir: below("data"),
                run_dir: below("run"),
                log_dir: below("log"),
                host_name: "cp1".to_owned(),
                advertise_address: None,
            });
            store.prepare().await.unwrap();
            let certificate_pem = leaf(&authority, &key, NOW_S - age_s);
            let files = TlsFiles {
                cert_pem: format!("{certificate_pem}{}", authority.certificate_pem()),
                ca_pem: authority.certificate_pem().to_owned(),
                key_pem: key.pem(),
            };
            let sealing = SealingKey::new([3; 32]);
            store.save_identity(&files, &sealing).await.unwrap();
            Self {
                authority,
                key,
                live: LiveCertificate::new(&files).unwrap(),
                store,
                _directory: directory,
            }
        }

        async fn take(&self, certificate_pem: &str) -> Result<i64, AgentError> {
            let files = self.store.tls().await.unwrap();
            take(
                &self.store,
                &self.live,
                files,
                certificate_pem,
                self.key.pin(),
                (ID, NOW_S),
            )
            .await
        }

        async fn on_disk(&self) -> String {
            self.store.tls().await.unwrap().cert_pem
        }
    }

    #[test]
    fn a_certificate_is_renewed_at_two_thirds_of_its_year_and_one_that_nobody_believes_at_once() {
        let serial = Serial::new([1; 16]);
        let authority = Authority::generate(AuthorityName::Agents, "prod", NOW_S, serial).unwrap();
        let key = LeafKey::generate("agent").unwrap();
        let facts = facts_of(&leaf(&authority, &key, NOW_S)).unwrap();
        let need = |host_id, day: i64| Need::of(&facts, host_id, NOW_S + day * DAY_S);
        assert_eq!(need(ID, -1), Need::AnotherAtOnce);
        assert_eq!(need(ID, 0), Need::Nothing);
        assert_eq!(need(ID, 242), Need::Nothing);
        assert_eq!(need(ID, 246), Need::Renewal);
        // One host after the other.
        assert_eq!(need(8, 246), Need::Nothing);
        assert_eq!(need(8, 252), Need::Renewal);
        assert_eq!(need(ID, 364), Need::Renewal);
        assert_eq!(need(ID, 365), Need::AnotherAtOnce);
    }

    #[tokio::test]
    async fn a_new_certificate_is_kept_with_its_authority_and_shown() {
        let bench = Bench::with_a_leaf_of(300 * DAY_S).await;
        let new = leaf(&bench.authority, &bench.key, NOW_S);
        let ends_s = bench.take(&new).await.unwrap();
        assert_eq!(ends_s, NOW_S + 365 * DAY_S);
        let shown = bench.live.resolve(&[], &[]).unwrap();
        let der = CertificateDer::from_pem_slice(new.as_bytes()).unwrap();
        assert_eq!(shown.cert[0], der);
        let kept = bench.on_disk().await;
        assert_eq!(kept, format!("{new}{}", bench.authority.certificate_pem()));
        assert_eq!(bench.store.key().await.unwrap().unwrap(), *bench.key.pem());
    }

    #[tokio::test]
    async fn a_certificate_that_is_no_better_or_another_keys_changes_nothing() {
        let bench = Bench::with_a_leaf_of(300 * DAY_S).await;
        let before = bench.on_disk().await;
        let stranger = LeafKey::generate("agent").unwrap();
        for (what, certificate) in [
            ("another key's", leaf(&bench.authority, &stranger, NOW_S)),
            (
                "by a clock that is behind",
                leaf(&bench.authority, &bench.key, NOW_S - 290 * DAY_S),
            ),
            (
                "by a clock that is ahead",
                leaf(&bench.authority, &bench.key, NOW_S + DAY_S),
            ),
        ] {
            assert_eq!(
                bench.take(&certificate).await.unwrap_err().code,
                "KHA3064",
                "{what}"
            );
            assert_eq!(bench.on_disk().await, before, "{what}");
        }
    }

    #[test]
    fn a_clock_that_stands_before_the_clusters_beginning_has_nothing_signed() {
        let serial = Serial::new([1; 16]);
        let authority = Authority::generate(AuthorityName::Agents, "prod", NOW_S, serial).unwrap();
        let authority = facts_of(authority.certificate_pem()).unwrap();
        for unset_s in [0, NOW_S - 3 * DAY_S] {
            let refused = require_a_time_of_the_cluster(&authority, unset_s).unwrap_err();
            assert_eq!(refused.code, "KHA3064");
        }
        for now_s in [NOW_S, NOW_S + 4 * 366 * DAY_S] {
            assert_eq!(require_a_time_of_the_cluster(&authority, now_s), Ok(()));
        }
    }

    #[test]
    fn a_problem_tells_its_cause() {
        let refused = AgentError::new("KHA3014", DOING, "there is no leader", "wait");
        let problem = problem("cp1", &refused);
        assert_eq!(
            (problem.code.as_str(), problem.advice.as_str()),
            ("KHA3063", "wait")
        );
        assert!(
            problem.text.contains("there is no leader (KHA3014)"),
            "{}",
            problem.text
        );
    }
}
