//! `leaderElection` of kube-controller-manager and kube-scheduler, with Kubernetes' field names and timing constraints.

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::text;
use super::problem::Code;
use super::rule::Rule;
use super::section::section;

/// The arguments that `leaderElection` renders.
const ARGUMENTS: [(&str, &str); 3] = [
    ("leaseDuration", "leader-elect-lease-duration"),
    ("renewDeadline", "leader-elect-renew-deadline"),
    ("retryPeriod", "leader-elect-retry-period"),
];

section! {
    /// How long a leader holds its Lease, and how soon another instance takes over.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct LeaderElection {
        /// A leader that has not renewed its Lease for this long is replaced. Must be longer than
        /// `renewDeadline`.
        // A Lease stores whole seconds, so the minimum is 1 s.
        pub lease_duration_ms: u32 = duration(|it| time(1_000)(it), 15_000).named("leaseDuration"),
        /// A leader that cannot renew its Lease for this long exits. Must be more than 1.2 times
        /// `retryPeriod`.
        pub renew_deadline_ms: u32 = duration(|it| time(200)(it), 10_000).named("renewDeadline"),
        /// The interval between attempts to renew the Lease. Other instances try to acquire it
        /// every 1 to 2.2 intervals.
        // Shorter than Kubernetes' default: a released Lease is acquired within 1.1 s instead of
        // 4.4 s. In return, the leader writes twice a second instead of once every two seconds.
        pub retry_period_ms: u32 = duration(|it| time(100)(it), 500).named("retryPeriod"),
    }
    then check_timing
}

/// Formats a duration as Kubernetes does: `15s`, `500ms`.
pub fn duration_text(ms: u32) -> String {
    if ms.is_multiple_of(1_000) {
        format!("{}s", ms / 1_000)
    } else {
        format!("{ms}ms")
    }
}

fn duration(parse: fn(Scalar<'_>) -> Result<u32, Refusal>, default_ms: u32) -> Rule<u32> {
    text(parse)
        .or(default_ms)
        .written_as(|ms| duration_text(*ms))
}

/// Checks the timing constraints that the components enforce at startup.
fn check_timing(r: &mut Reader, section: &Fields<'_>, read: &mut LeaderElection) {
    let [lease, deadline, retry] = ARGUMENTS.map(|(name, _)| section.path(name));
    let (lease_ms, deadline_ms) = (read.lease_duration_ms, read.renew_deadline_ms);
    if lease_ms <= deadline_ms && !r.is_broken(&lease) && !r.is_broken(&deadline) {
        r.problem(
            &deadline,
            Code::TimingOrder,
            format!(
                "renewDeadline is {}, and leaseDuration is {}: a new leader could be elected while the old one \
                 is still renewing",
                duration_text(deadline_ms),
                duration_text(lease_ms)
            ),
            "Write a shorter renewDeadline, or a longer leaseDuration.",
        );
    }
    // 1.2 is the jitter factor of the retries.
    let jittered_ms = u64::from(read.retry_period_ms) * 12 / 10;
    if u64::from(deadline_ms) <= jittered_ms && !r.is_broken(&deadline) && !r.is_broken(&retry) {
        r.problem(
            &retry,
            Code::TimingOrder,
            format!(
                "retryPeriod is {}, and 1.2 times that must be less than renewDeadline, {}",
                duration_text(read.retry_period_ms),
                duration_text(deadline_ms)
            ),
            "Write a shorter retryPeriod, or a longer renewDeadline.",
        );
    }
}

/// Rejects `extraArgs` that disable leader election or conflict with `leaderElection`.
pub(crate) fn check_arguments(
    r: &mut Reader,
    component: &Fields<'_>,
    argument: impl Fn(&str) -> Option<String>,
) {
    let off = component.path("extraArgs.leader-elect");
    if argument("leader-elect").is_some_and(|value| value != "true") {
        r.problem(
            &off,
            Code::Exclusive,
            "leader-elect is not true, so the instances on all hosts would be active at once",
            "Remove it.",
        );
    }
    if !component.has("leaderElection") {
        return;
    }
    for (name, flag) in ARGUMENTS {
        if argument(flag).is_some() {
            r.problem(
                &component.path(&format!("extraArgs.{flag}")),
                Code::Exclusive,
                format!("{flag} and leaderElection are both set"),
                format!("Write it as leaderElection.{name}."),
            );
        }
    }
}

/// Reads a duration such as `15s`, `500ms` or `1m30s`, of at most ten minutes.
fn time(low_ms: u32) -> impl Fn(Scalar<'_>) -> Result<u32, Refusal> {
    const HIGH_MS: u32 = 600_000;
    move |scalar| {
        let range = format!(
            "a duration from {} to {}",
            duration_text(low_ms),
            duration_text(HIGH_MS)
        );
        let advice = format!("Write {range}, for example 15s or 500ms.");
        let Some(ms) = super::units::duration_ms(scalar.text) else {
            return Err(Refusal::malformed("is not a duration with a unit", advice));
        };
        u32::try_from(ms)
            .ok()
            .filter(|ms| (low_ms..=HIGH_MS).contains(ms))
            .ok_or_else(|| Refusal::out_of_range(format!("is not {range}"), advice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component::ComponentName;
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn read(control_plane: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  controlPlane:\n    kubernetesVersion: v1.20.2\n    \
             bundle: /opt/b\n    {control_plane}\n"
        ))
    }

    #[test]
    fn times_are_written_as_kubernetes_writes_them() {
        let spec = read(
            "scheduler: {leaderElection: {leaseDuration: 6s, renewDeadline: 4s, retryPeriod: 250ms}}",
        )
        .unwrap_or_else(|problems| panic!("{problems}"));
        let plane = &spec.control_plane;
        let scheduler = plane.leader_election(ComponentName::KubeScheduler);
        assert_eq!(
            scheduler,
            LeaderElection {
                lease_duration_ms: 6_000,
                renew_deadline_ms: 4_000,
                retry_period_ms: 250,
            }
        );
        let other = plane.leader_election(ComponentName::KubeControllerManager);
        assert_eq!(other, LeaderElection::default());
        let again = ClusterSpec::parse(&spec.to_yaml()).unwrap_or_else(|p| panic!("{p}"));
        assert_eq!(again, spec);
    }

    #[test]
    fn settings_that_a_component_would_reject_are_reported_with_their_path() {
        for (text, path, code) in [
            (
                "leaderElection: {leaseDuration: 10s}",
                "leaderElection.renewDeadline",
                Code::TimingOrder,
            ),
            (
                "leaderElection: {renewDeadline: 600ms}",
                "leaderElection.retryPeriod",
                Code::TimingOrder,
            ),
            (
                "leaderElection: {retryPeriod: 99ms}",
                "leaderElection.retryPeriod",
                Code::OutOfRange,
            ),
            (
                "leaderElection: {leaseDuration: 999ms}",
                "leaderElection.leaseDuration",
                Code::OutOfRange,
            ),
            (
                "leaderElection: {leaseDuration: 99999999s}",
                "leaderElection.leaseDuration",
                Code::OutOfRange,
            ),
            (
                "leaderElection: {retryPeriod: 2}",
                "leaderElection.retryPeriod",
                Code::Malformed,
            ),
            (
                "leaderElection: {retryPeriod: soon}",
                "leaderElection.retryPeriod",
                Code::Malformed,
            ),
            (
                "leaderElection: {retry: 2s}",
                "leaderElection.retry",
                Code::UnknownField,
            ),
            (
                "extraArgs: {leader-elect: 'false'}",
                "extraArgs.leader-elect",
                Code::Exclusive,
            ),
            (
                "leaderElection: {retryPeriod: 2s}, extraArgs: {leader-elect-retry-period: 1s}",
                "extraArgs.leader-elect-retry-period",
                Code::Exclusive,
            ),
        ] {
            for component in ["controllerManager", "scheduler"] {
                let problems = read(&format!("{component}: {{{text}}}"))
                    .expect_err(text)
                    .problems;
                let found: Vec<_> = problems
                    .iter()
                    .map(|problem| (problem.path.as_str(), problem.code))
                    .collect();
                let path = format!("spec.controlPlane.{component}.{path}");
                assert_eq!(found, [(path.as_str(), code)], "{text}");
            }
        }
        assert!(read("etcd: {leaderElection: {retryPeriod: 2s}}").is_err());
    }
}
