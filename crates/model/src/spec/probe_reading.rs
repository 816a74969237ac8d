//! The `probes` of a component as they are written, and their checks. Each component has its own
//! defaults.

use super::fields::{Fields, Reader};
use super::form::{flag, milliseconds, number, port, text};
use super::probes::{Exec, HealthScheme, HttpGet, ProbeAction, ProbeSpec, Probes, TcpSocket};
use super::problem::Code;
use super::rule::{Rule, custom, if_present};
use super::scalars;
use super::section::{Section, Shape, section};
use crate::component::ComponentName;

section! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct WrittenProbes {
        /// Checks whether the component has started. The other two probes begin after it succeeds.
        startup: WrittenProbe = custom(Shape::of::<WrittenProbe>(), Reader::read_switch),
        /// Checks whether the component is alive. If it fails, the component is restarted.
        liveness: WrittenProbe = custom(Shape::of::<WrittenProbe>(), Reader::read_switch),
        /// Checks whether the component can serve requests.
        readiness: WrittenProbe = custom(Shape::of::<WrittenProbe>(), Reader::read_switch),
    }
}

section! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct WrittenProbe {
        /// Set to false to disable the probe. No other field is allowed then.
        enabled: Option<bool> = flag().optional(),
        /// An HTTP request that must return a status from 200 to 399.
        http_get: Option<WrittenHttpGet> = if_present(),
        /// A TCP connection that must be accepted.
        tcp_socket: Option<TcpSocket> = if_present(),
        /// A command that must exit with status 0. It runs as the component's user.
        exec: Option<Exec> = if_present(),
        /// The delay between the start of the process and the first probe, in milliseconds.
        initial_delay_ms: Option<u32> = milliseconds(0..=600_000).optional(),
        /// The interval between probes, in milliseconds.
        period_ms: Option<u32> = milliseconds(100..=600_000).optional(),
        /// The time after which an unanswered probe fails, in milliseconds.
        timeout_ms: Option<u32> = milliseconds(10..=600_000).optional(),
        /// Consecutive successes for the probe to count as passed. Must be 1 for `startup` and
        /// `liveness`.
        success_threshold: Option<u16> = number("a probe count", 1..=20).optional(),
        /// Consecutive failures for the probe to count as failed.
        failure_threshold: Option<u16> = number("a probe count", 1..=1_000).optional(),
    }
    then refuse_conflicts
}

section! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct WrittenHttpGet {
        /// Whether the request uses TLS. Without `port`, it must be the scheme that the component
        /// serves on its own port.
        scheme: Option<HealthScheme> = HealthScheme::form().optional(),
        /// The request path.
        path: Option<String> = text(scalars::request_path).optional().example("/readyz"),
        /// The port to connect to. Defaults to the component's own port.
        port: Option<u16> = port().optional(),
    }
}

/// The rule of a component's `probes`. They are `None` if they are the component's defaults.
pub(super) fn rule() -> Rule<Option<Probes>> {
    custom(Shape::of::<WrittenProbes>(), probes).omitted()
}

fn probes(r: &mut Reader, parent: &Fields<'_>, name: &str) -> Option<Probes> {
    let component = super::reading::component(parent);
    let section = r.section(parent, name, &WrittenProbes::names());
    let (written, default) = (WrittenProbes::read(r, &section), Probes::of(component));
    let mut complete = |name, written: WrittenProbe, default: &Option<ProbeSpec>| {
        let probe = written.over(default.as_ref()?, component)?;
        check(r, &section.path(name), name, &probe, component);
        Some(probe)
    };
    let probes = Probes {
        startup: complete("startup", written.startup, &default.startup),
        liveness: complete("liveness", written.liveness, &default.liveness),
        readiness: complete("readiness", written.readiness, &default.readiness),
    };
    check_timing(r, &section, &probes);
    (probes != default).then_some(probes)
}

impl WrittenProbe {
    /// The probe with the component's defaults for the absent fields, unless it is disabled.
    fn over(self, default: &ProbeSpec, component: ComponentName) -> Option<ProbeSpec> {
        let get = self.http_get.map(|get| HttpGet {
            scheme: get.scheme.unwrap_or(Probes::scheme_of(component)),
            path: get.path.unwrap_or_else(|| match &default.action {
                ProbeAction::HttpGet(default) => default.path.clone(),
                _ => "/".to_owned(),
            }),
            port: get.port,
        });
        let action = (get.map(ProbeAction::HttpGet))
            .or(self.tcp_socket.map(ProbeAction::TcpSocket))
            .or(self.exec.map(ProbeAction::Exec));
        (self.enabled != Some(false)).then(|| ProbeSpec {
            action: action.unwrap_or_else(|| default.action.clone()),
            initial_delay_ms: self.initial_delay_ms.unwrap_or(default.initial_delay_ms),
            period_ms: self.period_ms.unwrap_or(default.period_ms),
            timeout_ms: self.timeout_ms.unwrap_or(default.timeout_ms),
            success_threshold: self.success_threshold.unwrap_or(default.success_threshold),
            failure_threshold: self.failure_threshold.unwrap_or(default.failure_threshold),
        })
    }
}

fn refuse_conflicts(r: &mut Reader, fields: &Fields<'_>, read: &mut WrittenProbe) {
    let mut given = WrittenProbe::names();
    given.retain(|name| *name != "enabled" && fields.has(name));
    if let (Some(false), Some(other)) = (read.enabled, given.first()) {
        let message = format!("{other} is set, but enabled is false: the probe does not run");
        r.problem(
            &fields.path(other),
            Code::Exclusive,
            message,
            "Keep one of the two.",
        );
        return;
    }
    given.retain(|name| ["httpGet", "tcpSocket", "exec"].contains(name));
    if let [first, second, ..] = given[..] {
        r.problem(
            &fields.path(second),
            Code::Exclusive,
            format!("{second} and {first} are both set"),
            "Keep one of the two: a probe has one action.",
        );
    }
}

/// Validates a single probe.
fn check(r: &mut Reader, path: &str, name: &str, probe: &ProbeSpec, component: ComponentName) {
    let threshold = format!("{path}.successThreshold");
    if name != "readiness" && probe.success_threshold != 1 && !r.is_broken(&threshold) {
        r.problem(
            &threshold,
            Code::OutOfRange,
            format!(
                "successThreshold is {}, but must be 1 for {name}",
                probe.success_threshold
            ),
            "Write 1, or leave it out.",
        );
    }
    let own = Probes::scheme_of(component);
    let scheme = format!("{path}.httpGet.scheme");
    if let ProbeAction::HttpGet(get) = &probe.action
        && get.port.is_none()
        && get.scheme != own
        && !r.is_broken(&scheme)
    {
        r.problem(
            &scheme,
            Code::Exclusive,
            format!(
                "scheme is {}, but {component} serves {} on its own port",
                get.scheme.name(),
                own.name()
            ),
            "Remove it, or set a port that serves this scheme.",
        );
    }
}

/// Readiness must fail no later than liveness, so that a component is out of service before it is restarted.
fn check_timing(r: &mut Reader, section: &Fields<'_>, probes: &Probes) {
    let (Some(liveness), Some(readiness)) = (&probes.liveness, &probes.readiness) else {
        return;
    };
    let path = section.path("liveness");
    let broken = r.is_broken(&path) || r.is_broken(&section.path("readiness"));
    if liveness.failure_window_ms() < readiness.failure_window_ms() && !broken {
        r.problem(
            &path,
            Code::TimingOrder,
            format!(
                "liveness restarts it after {} ms of failures, and readiness takes it out of service only after {} ms",
                liveness.failure_window_ms(),
                readiness.failure_window_ms()
            ),
            "Raise the liveness failureThreshold, or lower the readiness failureThreshold.",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ClusterSpec, ValidSpec};
    use ComponentName::{Etcd, KubeApiserver, KubeScheduler};

    fn spec(control_plane: &str) -> String {
        format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: prod}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24]}}\n  controlPlane:\n    kubernetesVersion: v1.20.2\n    \
             bundle: /opt/b\n    {control_plane}\n"
        )
    }

    fn valid(control_plane: &str) -> ValidSpec {
        ClusterSpec::parse(&spec(control_plane)).unwrap_or_else(|problems| panic!("{problems}"))
    }

    /// Path and code of everything that is refused.
    fn refused(control_plane: &str) -> Vec<(String, Code)> {
        ClusterSpec::parse(&spec(control_plane))
            .expect_err(control_plane)
            .problems
            .into_iter()
            .map(|problem| {
                let path = problem.path.strip_prefix("spec.controlPlane.");
                (path.unwrap_or(&problem.path).to_owned(), problem.code)
            })
            .collect()
    }

    #[test]
    fn omitted_fields_keep_the_defaults_of_the_component() {
        let spec = valid("apiServer: {probes: {liveness: {periodMs: 700}}}");
        let probes = spec.control_plane.probes(KubeApiserver);
        let default = Probes::of(KubeApiserver);
        let liveness = probes.liveness.unwrap();
        assert_eq!(liveness.period_ms, 700);
        assert_eq!(liveness.action, default.liveness.unwrap().action);
        assert_eq!(probes.readiness, default.readiness);
        assert_eq!(spec.control_plane.probes(Etcd), Probes::of(Etcd));
    }

    #[test]
    fn defaults_that_are_written_out_are_the_defaults() {
        let spec = valid("scheduler: {probes: {readiness: {periodMs: 5000}}}");
        assert_eq!(spec.control_plane.scheduler.probes, None);
    }

    #[test]
    fn the_canonical_text_of_every_kind_of_probe_is_the_same_spec() {
        let spec = valid(
            "scheduler: {probes: {startup: {exec: {command: [/bin/true, x]}}, liveness: {enabled: false}, \
             readiness: {tcpSocket: {port: 10259}}}}\n    \
             apiServer: {probes: {readiness: {httpGet: {scheme: http, port: 8080}, successThreshold: 3}}}",
        );
        let again = ClusterSpec::parse(&spec.to_yaml()).unwrap_or_else(|p| panic!("{p}"));
        assert_eq!(again, spec);
        assert_eq!(spec.control_plane.probes(KubeScheduler).liveness, None);
    }

    #[test]
    fn contradictions_are_reported_with_their_path() {
        for (text, path, code) in [
            (
                "etcd: {probes: {liveness: {httpGet: {path: /health}, tcpSocket: {port: 2381}}}}",
                "etcd.probes.liveness.tcpSocket",
                Code::Exclusive,
            ),
            (
                "etcd: {probes: {liveness: {enabled: false, periodMs: 500}}}",
                "etcd.probes.liveness.periodMs",
                Code::Exclusive,
            ),
            (
                "etcd: {probes: {liveness: {successThreshold: 2}}}",
                "etcd.probes.liveness.successThreshold",
                Code::OutOfRange,
            ),
            (
                "etcd: {probes: {liveness: {periodMs: 10}}}",
                "etcd.probes.liveness.periodMs",
                Code::OutOfRange,
            ),
            (
                "etcd: {probes: {liveness: {httpGet: {scheme: https}}}}",
                "etcd.probes.liveness.httpGet.scheme",
                Code::Exclusive,
            ),
            (
                "scheduler: {probes: {readiness: {exec: {command: [true]}}}}",
                "scheduler.probes.readiness.exec.command",
                Code::Malformed,
            ),
            (
                "apiServer: {probes: {liveness: {periodMs: 500, timeoutMs: 500, failureThreshold: 1}}}",
                "apiServer.probes.liveness",
                Code::TimingOrder,
            ),
            (
                "apiServer: {probes: {liveness: {period: 500}}}",
                "apiServer.probes.liveness.period",
                Code::UnknownField,
            ),
        ] {
            assert_eq!(refused(text), [(path.to_owned(), code)], "{text}");
        }
    }
}
