//! What the status says about the safe defaults that a cluster lacks.

use khactl_errors::codes;
use khactl_model::spec::{ClusterSpec, SAFE_DEFAULTS};
use khactl_model::state::SAFE_DEFAULTS_LEVEL;
use khactl_model::status::{ClusterStatus, Problem};

/// Adds one finding about the defaults that are neither applied nor declined. It is a problem if
/// one of them concerns security, and if the cluster can store the answer.
pub fn describe(status: &mut ClusterStatus, spec: &ClusterSpec, feature_level: u32) {
    let lacking = SAFE_DEFAULTS.iter().filter(|it| it.is_lacking(spec));
    let (security, others): (Vec<_>, Vec<_>) = lacking.partition(|it| it.is_security);
    let can_decide = feature_level >= SAFE_DEFAULTS_LEVEL;
    let (list, kind, lacking) = if can_decide && !security.is_empty() {
        (&mut status.problems, "defaults for security", security)
    } else {
        (
            &mut status.advisories,
            "defaults",
            [security, others].concat(),
        )
    };
    if lacking.is_empty() {
        return;
    }
    let names: Vec<_> = lacking.iter().map(|default| default.name).collect();
    let first = if can_decide {
        ""
    } else {
        "run `khactl upgrade features`, and then "
    };
    let text = format!("the cluster lacks these {kind}: {}", names.join(", "));
    list.push(
        Problem::new(codes::DEFAULTS_LACKING, text).with_advice(format!(
            "{first}run `khactl config defaults`, which shows what each one costs and how to \
             decline it"
        )),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_undecided_default_for_security_is_a_problem_and_only_from_level_7() {
        let old = ClusterSpec::parse(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: a}\nspec:\n  \
             vip: {addresses: [10.77.0.100/24]}\n  \
             controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n",
        )
        .unwrap();
        let found = |spec: &ClusterSpec, level| {
            let mut status = ClusterStatus::default();
            describe(&mut status, spec, level);
            (status.problems.len(), status.advisories.len())
        };
        assert_eq!((found(&old, 6), found(&old, 7)), ((0, 1), (1, 0)));
        let mut new = ClusterSpec::clone(&old.for_new_cluster());
        new.security.pod_security = Some(false);
        assert_eq!(found(&new, 7), (0, 0));
        new.control_plane.recommended_flags = None;
        assert_eq!(found(&new, 7), (0, 1));
    }
}
