//! Renews the agent's own certificate without interrupting connections. The key never changes, because the other hosts identify this
//! host by it.
//!
//! - After two thirds of the lifetime, the leader signs a new certificate.
//! - If the certificate is currently invalid, no peer accepts a connection, so this host signs the certificate that its host record
//!   entitles it to.
//!
//! Either way, the new certificate is written to disk and then presented from the next handshake on.
//!
//! Local signing lets a cluster recover if all certificates expired while its hosts were off. A host cannot tell that from a wrong
//! clock until it reaches its peers, so such a certificate is also valid whenever the previous one was. A host whose clock predates
//! the cluster (no real-time clock, for example) keeps its current certificate.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use khactl_agent_state::agent::Agent;
use khactl_agent_state::cluster::Cluster;
use khactl_agent_state::error::AgentError;
use khactl_agent_state::local_store::LocalStore;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_state::time::agreed_s;
use khactl_agent_state::views::AgentCertificate;
use khactl_errors::{chain, codes};
use khactl_model::state::ClusterState;
use khactl_model::status::Problem;
use khactl_net::{LiveCertificate, TlsFiles};
use khactl_pki::{CertFacts, CertKey, CertKind, Pin};
use khactl_plan::{is_superseded, renewal_s};

use crate::{issue, trust};

const CONTEXT: &str = "renew the agent's own certificate";
/// How often a valid certificate is checked. A wall clock step triggers an extra check.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// How often the wall clock is compared with the boot clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The change in offset between the two clocks that counts as a step. Normal drift per minute is far smaller.
const CLOCK_STEP_MS: u64 = 2_000;
/// How often the key revision is polled.
const KEYS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay after a failed renewal.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    Renewal,
    /// Peers reject the current certificate.
    LocalReissue,
}

impl Need {
    fn of(cert: &CertFacts, host_id: u64, now_s: i64) -> Self {
        if now_s < cert.not_before_s || now_s >= cert.not_after_s {
            Self::LocalReissue
        } else if now_s >= renewal_s(cert.not_before_s, cert.not_after_s, host_id) {
            Self::Renewal
        } else {
            Self::Nothing
        }
    }
}

/// Renews the certificate in `live`. Returns once this host is removed from the cluster, because its keys are then deleted.
pub async fn run(agent: Arc<Agent>, member: Arc<Member>, live: Arc<LiveCertificate>) {
    while member.membership.removed().is_none() {
        let revision = keys_revision(&member.cluster);
        let outcome = reconcile(&agent.store, &member, &live, revision.is_some()).await;
        let pause = if outcome.is_ok() {
            CHECK_INTERVAL
        } else {
            RETRY_DELAY
        };
        publish(&member, outcome, revision);
        let rotated = async {
            while keys_revision(&member.cluster) == revision {
                time::pause(KEYS_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
        () = sleep_unless_clock_steps(pause) => {}
        () = rotated => {}
        }
    }
}

/// `None` until a quorum has confirmed the state: an outdated one would bring back a CA that has been dropped.
fn keys_revision(cluster: &Cluster) -> Option<u64> {
    let confirmed = cluster.confirmed.load(Ordering::Acquire);
    confirmed.then(|| cluster.state().keys.revision)
}

async fn reconcile(
    store: &LocalStore,
    member: &Member,
    live: &LiveCertificate,
    confirmed: bool,
) -> Result<i64, AgentError> {
    let state = member.cluster.state();
    let rotated = confirmed && state.keys.revision > 0;
    if rotated {
        trust::follow_cas(store, live, &state).await?;
    }
    let not_after_s = renew_if_due(store, member, live, rotated).await?;
    if rotated {
        trust::fetch_sealing_keys(store, &member.cluster, &state).await?;
    }
    Ok(not_after_s)
}

/// Sleeps for `pause`, but returns early if the wall clock steps, which can invalidate the certificate.
async fn sleep_unless_clock_steps(pause: Duration) {
    let offset_ms = || time::agreed_ms().saturating_sub_unsigned(time::boot_ms());
    let initial_offset_ms = offset_ms();
    let deadline = khactl_sys::clock::boottime() + pause;
    while khactl_sys::clock::boottime() < deadline
        && offset_ms().abs_diff(initial_offset_ms) < CLOCK_STEP_MS
    {
        time::pause(CLOCK_CHECK_INTERVAL).await;
    }
}

/// Renews the certificate if necessary. Returns the expiry of the certificate that is in use afterwards.
async fn renew_if_due(
    store: &LocalStore,
    member: &Member,
    live: &LiveCertificate,
    rotated: bool,
) -> Result<i64, AgentError> {
    let files = store.tls().await?;
    let facts = facts_of(&files.cert_pem)?;
    let host_id = member.cluster.record.host_id;
    // The other hosts verify a new address by this certificate before they record it.
    let address = member.cluster.record.address;
    let has_address = facts.sans.iter().any(|san| san.parse() == Ok(address));
    let superseded = || {
        let state = member.cluster.state();
        let issuer = issue::issuer_of(&state, &files.cert_pem);
        issuer.is_none_or(|ca| is_superseded(&state, &ca, facts.not_before_s, agreed_s()))
    };
    let by_dates = Need::of(&facts, host_id, agreed_s());
    let predecessor = (by_dates == Need::LocalReissue).then_some(&facts);
    let need = match by_dates {
        _ if !has_address => Need::LocalReissue,
        Need::Nothing if rotated && superseded() => Need::Renewal,
        need => need,
    };
    if need == Need::Nothing {
        return Ok(facts.not_after_s);
    }
    member
        .views
        .certificate
        .send_modify(|known| known.not_after_s = Some(facts.not_after_s));
    let key = CertKey::from_pem("agent", &files.key_pem)
        .map_err(|error| issue::pki_error(CONTEXT, &error))?;
    let host_name = &member.cluster.record.host_name;
    let csr_pem = key
        .request(host_name)
        .map_err(|error| issue::pki_error(CONTEXT, &error))?;
    let cert = CertKind::Agent.name();
    let certificate_pem = match need {
        Need::LocalReissue => {
            require_clock_after_ca_start(&facts_of(&files.ca_pem)?, agreed_s())?;
            let mut state = ClusterState::clone(&member.cluster.state());
            if let Some(host) = state.hosts.get_mut(host_name) {
                host.address = address;
            }
            issue::sign_successor(
                &state,
                &member.cluster.sealing(),
                host_name,
                cert,
                &csr_pem,
                predecessor,
            )?
        }
        _ if member.cluster.raft.leader().is_none() => {
            return Err(AgentError::new(
                codes::NO_QUORUM,
                CONTEXT,
                "the agents have no leader to sign it",
                "run `khactl status` to check the agents",
            ));
        }
        _ => issue::request_certificate(&member.cluster, cert, csr_pem).await?,
    };
    let not_after_s = install(
        store,
        live,
        files,
        &certificate_pem,
        key.pin(),
        (host_id, agreed_s()),
        predecessor.is_some(),
    )
    .await?;
    tracing::info!(
        before = time::wall_text(facts.not_after_s * 1000),
        now = time::wall_text(not_after_s * 1000),
        "the agent's certificate was renewed"
    );
    Ok(not_after_s)
}

/// Stores and activates a new certificate, provided that it matches `key`, is valid and is not yet due for renewal. One that also
/// covers its predecessor's dates `may_be_due`, and the leader then renews it.
async fn install(
    store: &LocalStore,
    live: &LiveCertificate,
    files: TlsFiles,
    certificate_pem: &str,
    key: Pin,
    (host_id, now_s): (u64, i64),
    may_be_due: bool,
) -> Result<i64, AgentError> {
    let new = facts_of(certificate_pem)?;
    if new.pin != key {
        return Err(validity_error(CONTEXT, &new, now_s));
    }
    if !(may_be_due && Need::of(&new, host_id, now_s) == Need::Renewal) {
        require_fresh(CONTEXT, &new, host_id, now_s)?;
    }
    let files = TlsFiles {
        cert_pem: format!("{certificate_pem}{}", files.ca_pem),
        ..files
    };
    // Write to disk first, so that the agent presents the same certificate after a crash.
    store.save_certificate(&files.cert_pem).await?;
    live.replace(&files).map_err(|error| {
        AgentError::new(
            codes::AGENT_CANNOT_LISTEN,
            CONTEXT,
            chain(&error),
            "report this as a bug if it persists",
        )
    })?;
    Ok(new.not_after_s)
}

/// Rejects a new certificate that is not yet valid or already due for renewal, because the current one may be better.
///
/// # Errors
/// The clock of this host or of the signer is wrong.
pub fn require_fresh(
    context: &str,
    new: &CertFacts,
    host_id: u64,
    now_s: i64,
) -> Result<(), AgentError> {
    if Need::of(new, host_id, now_s) == Need::Nothing {
        return Ok(());
    }
    Err(validity_error(context, new, now_s))
}

fn validity_error(context: &str, new: &CertFacts, now_s: i64) -> AgentError {
    AgentError::new(
        codes::CERTIFICATE_DISCARDED,
        context,
        format!(
            "the new certificate is valid from {} to {}, but this host's time is {}",
            time::wall_text(new.not_before_s * 1000),
            time::wall_text(new.not_after_s * 1000),
            time::wall_text(now_s * 1000)
        ),
        "compare this host's clock with the leader's; the agent retries automatically",
    )
}

fn facts_of(pem: &str) -> Result<CertFacts, AgentError> {
    CertFacts::from_pem(pem).map_err(|error| issue::pki_error(CONTEXT, &error))
}

/// Rejects a clock that predates the cluster's CA. Otherwise a valid certificate would be replaced by one that every host, including
/// this one, rejects once the clock is corrected.
fn require_clock_after_ca_start(ca: &CertFacts, now_s: i64) -> Result<(), AgentError> {
    if now_s >= ca.not_before_s {
        return Ok(());
    }
    Err(AgentError::new(
        codes::CERTIFICATE_DISCARDED,
        CONTEXT,
        format!(
            "this host's time is {}, but the cluster's CA is valid only from {}",
            time::wall_text(now_s * 1000),
            time::wall_text(ca.not_before_s * 1000)
        ),
        "synchronize this host's clock with NTP; the agent keeps using its current certificate",
    ))
}

/// Publishes the outcome for the host report, and logs each problem once.
fn publish(member: &Member, outcome: Result<i64, AgentError>, revision: Option<u64>) {
    member.views.certificate.send_if_modified(|known| {
        let updated = match outcome {
            Ok(not_after_s) => AgentCertificate {
                not_after_s: Some(not_after_s),
                problem: None,
                keys_revision: revision.unwrap_or(0),
            },
            Err(error) => AgentCertificate {
                not_after_s: known.not_after_s,
                problem: Some(problem(&member.cluster.record.host_name, &error)),
                keys_revision: 0,
            },
        };
        if *known == updated {
            return false;
        }
        if let Some(problem) = &updated.problem {
            tracing::warn!(code = problem.code, "{}", problem.text);
        }
        *known = updated;
        member.wakeups.host.notify_one();
        true
    });
}

fn problem(host: &str, error: &AgentError) -> Problem {
    if error.code == codes::NO_SEALING_KEY {
        return khactl_agent_state::error::problem(host, error);
    }
    let text = format!(
        "the agent's own certificate is due for renewal, but has not been renewed: {} ({})",
        error.cause, error.code
    );
    Problem::new(codes::AGENT_RENEWAL_FAILING, text)
        .on(host)
        .with_advice(&error.advice)
}

#[cfg(test)]
mod tests {
    use khactl_pki::{Ca, CaName, CertProfile, CheckedRequest, SealingKey, Serial};
    use rustls::client::ResolvesClientCert;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use khactl_agent_state::config::Config;

    const DAY_S: i64 = 24 * 3600;
    /// Some time in 2027.
    const NOW_S: i64 = 1_800_000_000;
    const ID: u64 = 1;

    fn issue_cert(ca: &Ca, key: &CertKey, issued_s: i64) -> String {
        let request = CheckedRequest::from_pem(&key.request("cp1").unwrap()).unwrap();
        let profile = CertProfile {
            issuer: CaName::Agents,
            common_name: "khactl:host:cp1".to_owned(),
            organization: Some("khactl:hosts".into()),
            sans: Vec::new(),
            server: true,
            client: true,
        };
        ca.sign(&request, &profile, issued_s, Serial::new([7; 16]))
            .unwrap()
    }

    struct Fixture {
        ca: Ca,
        key: CertKey,
        store: LocalStore,
        live: Arc<LiveCertificate>,
        _directory: tempfile::TempDir,
    }

    impl Fixture {
        /// A host whose certificate was issued `age_s` ago.
        async fn with_cert_age(age_s: i64) -> Self {
            let serial = Serial::new([1; 16]);
            let ca = Ca::generate(CaName::Agents, "prod", NOW_S - age_s, serial).unwrap();
            let key = CertKey::generate("agent").unwrap();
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
            let certificate_pem = issue_cert(&ca, &key, NOW_S - age_s);
            let files = TlsFiles {
                cert_pem: format!("{certificate_pem}{}", ca.certificate_pem()),
                ca_pem: ca.certificate_pem().to_owned(),
                key_pem: key.pem(),
            };
            let sealing = SealingKey::new([3; 32]);
            store.save_identity(&files, &sealing).await.unwrap();
            Self {
                ca,
                key,
                live: LiveCertificate::new(&files).unwrap(),
                store,
                _directory: directory,
            }
        }

        async fn install(&self, certificate_pem: &str) -> Result<i64, AgentError> {
            let files = self.store.tls().await.unwrap();
            install(
                &self.store,
                &self.live,
                files,
                certificate_pem,
                self.key.pin(),
                (ID, NOW_S),
                false,
            )
            .await
        }

        async fn on_disk(&self) -> String {
            self.store.tls().await.unwrap().cert_pem
        }
    }

    #[test]
    fn certificate_is_renewed_at_two_thirds_of_its_lifetime_or_when_invalid() {
        let serial = Serial::new([1; 16]);
        let ca = Ca::generate(CaName::Agents, "prod", NOW_S, serial).unwrap();
        let key = CertKey::generate("agent").unwrap();
        let facts = facts_of(&issue_cert(&ca, &key, NOW_S)).unwrap();
        let need = |host_id, day: i64| Need::of(&facts, host_id, NOW_S + day * DAY_S);
        assert_eq!(need(ID, -1), Need::LocalReissue);
        assert_eq!(need(ID, 0), Need::Nothing);
        assert_eq!(need(ID, 242), Need::Nothing);
        assert_eq!(need(ID, 246), Need::Renewal);
        // Renewals are staggered by host ID.
        assert_eq!(need(8, 246), Need::Nothing);
        assert_eq!(need(8, 252), Need::Renewal);
        assert_eq!(need(ID, 364), Need::Renewal);
        assert_eq!(need(ID, 365), Need::LocalReissue);
    }

    #[tokio::test]
    async fn new_certificate_is_stored_with_its_ca_and_presented() {
        let fixture = Fixture::with_cert_age(300 * DAY_S).await;
        let new = issue_cert(&fixture.ca, &fixture.key, NOW_S);
        let not_after_s = fixture.install(&new).await.unwrap();
        assert_eq!(not_after_s, NOW_S + 365 * DAY_S);
        let presented = fixture.live.resolve(&[], &[]).unwrap();
        let der = CertificateDer::from_pem_slice(new.as_bytes()).unwrap();
        assert_eq!(presented.cert[0], der);
        let stored = fixture.on_disk().await;
        assert_eq!(stored, format!("{new}{}", fixture.ca.certificate_pem()));
        assert_eq!(
            fixture.store.key().await.unwrap().unwrap(),
            *fixture.key.pem()
        );
    }

    #[tokio::test]
    async fn certificate_with_wrong_validity_or_key_is_rejected() {
        let fixture = Fixture::with_cert_age(300 * DAY_S).await;
        let before = fixture.on_disk().await;
        let other_key = CertKey::generate("agent").unwrap();
        for (what, certificate) in [
            ("another key's", issue_cert(&fixture.ca, &other_key, NOW_S)),
            (
                "by a clock that is behind",
                issue_cert(&fixture.ca, &fixture.key, NOW_S - 290 * DAY_S),
            ),
            (
                "by a clock that is ahead",
                issue_cert(&fixture.ca, &fixture.key, NOW_S + DAY_S),
            ),
        ] {
            assert_eq!(
                fixture.install(&certificate).await.unwrap_err().code,
                "KHA3064",
                "{what}"
            );
            assert_eq!(fixture.on_disk().await, before, "{what}");
        }
    }

    #[test]
    fn nothing_is_signed_while_the_clock_predates_the_ca() {
        let serial = Serial::new([1; 16]);
        let ca = Ca::generate(CaName::Agents, "prod", NOW_S, serial).unwrap();
        let ca = facts_of(ca.certificate_pem()).unwrap();
        for unset_s in [0, NOW_S - 3 * DAY_S] {
            let error = require_clock_after_ca_start(&ca, unset_s).unwrap_err();
            assert_eq!(error.code, "KHA3064");
        }
        for now_s in [NOW_S, NOW_S + 4 * 366 * DAY_S] {
            assert_eq!(require_clock_after_ca_start(&ca, now_s), Ok(()));
        }
    }

    #[test]
    fn problem_includes_its_cause() {
        let error = AgentError::new("KHA3014", CONTEXT, "there is no leader", "wait");
        let problem = problem("cp1", &error);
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
