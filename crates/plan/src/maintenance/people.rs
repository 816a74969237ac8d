//! Which of the issued credentials are valid, and which expire soon.

use khactl_model::state::{ClusterState, IssuedKubeconfig, Key, PEOPLE_LEVEL, StillValid, User};

use crate::digest::sha256_hex;

const DAY_MS: i64 = 86_400_000;
/// A credential with a shorter lifetime is meant to expire.
const LONG_LIVED_MS: i64 = 7 * DAY_MS;
const WARNING_MAX_MS: i64 = 30 * DAY_MS;
/// Assumed for an identity whose time of issue was not recorded.
const DEFAULT_IDENTITY_MS: i64 = 30 * DAY_MS;
const CA_DIGITS: usize = 16;

/// See [`IssuedKubeconfig::ca`].
pub fn ca_id(certificate_pem: &str) -> String {
    sha256_hex(certificate_pem.as_bytes())[..CA_DIGITS].to_owned()
}

/// Whether the holder of an identity with this lifetime may renew it.
pub fn is_renewable(lifetime: std::time::Duration) -> bool {
    lifetime.as_millis() >= LONG_LIVED_MS.unsigned_abs().into()
}

/// Whether a long-lived credential is in the last quarter of its lifetime, and in its last 30 days.
pub fn expires_soon(lifetime_ms: i64, expires_at_ms: i64, now_ms: i64) -> bool {
    let warning_ms = (lifetime_ms / 4).min(WARNING_MAX_MS);
    lifetime_ms >= LONG_LIVED_MS && (1..=warning_ms).contains(&(expires_at_ms - now_ms))
}

/// The kubeconfigs that have not expired, and whose CA is still trusted.
pub fn valid_kubeconfigs(state: &ClusterState, now_ms: i64) -> Vec<IssuedKubeconfig> {
    let active = state.active_key(Key::Kubernetes);
    let trusted = active.iter().chain(state.second_key(Key::Kubernetes));
    let trusted: Vec<_> = trusted.map(|ca| ca_id(&ca.public_pem)).collect();
    let all = state.people.kubeconfigs.iter();
    let valid = all.filter(|it| now_ms < it.expires_at_ms && trusted.contains(&it.ca));
    valid.cloned().collect()
}

/// The kubeconfigs that expire soon and have not been renewed.
pub fn expiring_kubeconfigs(state: &ClusterState, now_ms: i64) -> Vec<IssuedKubeconfig> {
    let valid = valid_kubeconfigs(state, now_ms);
    let expiring = valid.iter().filter(|it| {
        expires_soon(it.expires_at_ms - it.issued_at_ms, it.expires_at_ms, now_ms)
            && !valid.iter().any(|other| it.is_renewed_by(other))
    });
    expiring.cloned().collect()
}

/// The users whose identities expire soon. Below the level of renewals, there are none.
pub fn expiring_users(state: &ClusterState, now_ms: i64) -> impl Iterator<Item = &User> {
    state.users.values().filter(move |user| {
        let issuance = state.people.identities.get(&user.name);
        let lifetime_ms = issuance.map_or(DEFAULT_IDENTITY_MS, |it| user.expires_at_ms - it.at_ms);
        state.feature_level >= PEOPLE_LEVEL && expires_soon(lifetime_ms, user.expires_at_ms, now_ms)
    })
}

/// What a person has issued, or what was issued under their exact name, and outlasts a revocation.
pub fn still_valid(state: &ClusterState, person: &str, now_ms: i64) -> StillValid {
    let mut kubeconfigs = valid_kubeconfigs(state, now_ms);
    kubeconfigs.retain(|it| !it.is_revocable() && (it.issued_by == person || it.user == person));
    let users = state.users.values().filter(|user| {
        let issuance = state.people.identities.get(&user.name);
        now_ms < user.expires_at_ms && issuance.is_some_and(|it| it.added_by == person)
    });
    StillValid {
        kubeconfigs,
        users: users.cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use khactl_model::state::SealedCa;

    /// Each kubeconfig is a user, its CA, and the days of its issue and its expiry.
    fn state(kubeconfigs: &[(&str, &str, i64, i64)]) -> ClusterState {
        let mut state = ClusterState::default();
        let ca = SealedCa {
            name: Key::Kubernetes.name().into(),
            certificate_pem: "active".into(),
            sealed_key: Vec::new(),
        };
        state.authorities.insert(ca.name.clone(), ca);
        for (user, ca, issued, expires) in kubeconfigs {
            state.people.kubeconfigs.push(IssuedKubeconfig {
                user: (*user).into(),
                group: String::new(),
                issued_by: "ada".into(),
                issued_at_ms: issued * DAY_MS,
                expires_at_ms: expires * DAY_MS,
                ca: ca_id(ca),
            });
        }
        state
    }

    #[test]
    fn only_a_long_lived_kubeconfig_without_a_successor_gets_a_warning() {
        let state = state(&[
            ("yearly", "active", 0, 365),
            ("early", "active", 30, 395),
            ("monthly", "active", 340, 370),
            ("short", "active", 359, 365),
            ("renewed", "active", 0, 365),
            ("renewed", "active", 350, 715),
            ("expired", "active", 0, 364),
            ("rotated", "dropped", 0, 365),
        ]);
        let expiring = expiring_kubeconfigs(&state, 364 * DAY_MS);
        let users: Vec<_> = expiring.iter().map(|it| it.user.as_str()).collect();
        assert_eq!(users, ["yearly", "monthly"]);
    }

    #[test]
    fn a_revocation_leaves_what_the_person_issued_and_what_has_their_name() {
        let mut state = state(&[
            ("bob", "active", 0, 9),
            ("khactl:admin:ada", "active", 0, 9),
        ]);
        state.people.kubeconfigs[1].group = "khactl:admin:ada:1".into();
        for (person, day, count) in [("ada", 1, 1), ("bob", 1, 1), ("eve", 1, 0), ("ada", 9, 0)] {
            let valid = still_valid(&state, person, day * DAY_MS);
            assert_eq!(valid.kubeconfigs.len(), count, "{person}");
        }
    }
}
