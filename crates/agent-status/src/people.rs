//! The advisories about kubeconfigs and identities that expire soon.

use khactl_agent_state::time;
use khactl_errors::codes;
use khactl_model::state::ClusterState;
use khactl_model::status::Problem;
use khactl_plan::maintenance::people::{expiring_kubeconfigs, expiring_users};

pub(super) fn advisories(state: &ClusterState, now_ms: i64) -> Vec<Problem> {
    let advisory = |what: &str, name: &str, expires_at_ms: i64, advice: String| {
        let text = format!(
            "the {what} of {name} expires at {}",
            time::utc_text(expires_at_ms)
        );
        Problem::new(codes::CREDENTIAL_EXPIRING, text)
            .about(name)
            .with_advice(advice)
    };
    let kubeconfigs = expiring_kubeconfigs(state, now_ms).into_iter().map(|it| {
        let advice = format!(
            "if it is still in use, run `khactl kubeconfig` again as {}, with the same options",
            it.issued_by
        );
        advisory("kubeconfig", &it.user, it.expires_at_ms, advice)
    });
    let identities = expiring_users(state, now_ms).map(|user| {
        let advice = "run `khactl user renew` with that identity, or revoke the user".to_owned();
        advisory("identity", &user.name, user.expires_at_ms, advice)
    });
    kubeconfigs.chain(identities).collect()
}
