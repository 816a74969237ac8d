//! Startup, liveness and readiness probes, with the same meaning as in Kubernetes. Times are in milliseconds, as everywhere in the
//! spec. `khactl_plan` decides how to act on the results.

use serde::{Serialize, Serializer};

use super::fields::{Fields, Reader};
use super::form::{Form, port, word};
use super::problem::Code;
use super::rule::custom;
use super::scalars;
use super::section::{Shape, section};
use crate::component::ComponentName;

/// Period and timeout of a readiness probe. Each probe costs the component a TLS handshake, and the balancers run their own checks.
const READINESS_MS: [u32; 2] = [2_000, 1_000];
/// The same for components whose readiness only the status depends on. Until its first success, the probe still runs ten times a
/// second.
const STATUS_READINESS_MS: [u32; 2] = [5_000, 1_000];

/// The three probes of a component. `None` is a disabled probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Probes {
    #[serde(serialize_with = "written")]
    pub startup: Option<ProbeSpec>,
    #[serde(serialize_with = "written")]
    pub liveness: Option<ProbeSpec>,
    #[serde(serialize_with = "written")]
    pub readiness: Option<ProbeSpec>,
}

/// One probe: its action, timing and thresholds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ProbeSpec {
    #[serde(flatten)]
    pub action: ProbeAction,
    pub initial_delay_ms: u32,
    pub period_ms: u32,
    pub timeout_ms: u32,
    pub success_threshold: u16,
    pub failure_threshold: u16,
}

/// The check that a probe performs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ProbeAction {
    /// A request that must be answered with a status from 200 to 399.
    HttpGet(HttpGet),
    /// A connection that must be accepted.
    TcpSocket(TcpSocket),
    /// A command that must exit with 0; it runs as the component's user.
    Exec(Exec),
}

/// `httpGet`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpGet {
    pub scheme: HealthScheme,
    pub path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

/// `spec.balancer.health.scheme`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthScheme {
    /// TLS.
    #[default]
    Https,
    /// Plain text.
    Http,
}

impl HealthScheme {
    pub(super) fn form() -> Form<Self> {
        word("a scheme", &[Self::Https, Self::Http])
    }

    /// The name in the spec.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Https => "https",
            Self::Http => "http",
        }
    }
}

section! {
    /// `tcpSocket`
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct TcpSocket {
        /// The port to connect to. Defaults to the component's own port.
        pub port: Option<u16> = port().optional(),
    }
}

section! {
    /// `exec`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Exec {
        /// The absolute path of the binary, followed by its arguments.
        pub command: Vec<String> = custom(Shape::Text.list(), command)
            .shown_required()
            .shown_length(Some(1), None)
            .example("/usr/bin/true"),
    }
}

fn command(r: &mut Reader, exec: &Fields<'_>, name: &str) -> Vec<String> {
    let command = r.sequence(exec, name, scalars::text).unwrap_or_default();
    let path = exec.path(name);
    let is_absolute = command.first().is_some_and(|it| it.starts_with('/'));
    if !is_absolute && !r.is_broken(&path) {
        r.problem(
            &path,
            Code::Malformed,
            "the command does not begin with an absolute path",
            "Write the binary and its arguments, for example [/usr/bin/test, -e, /run/ready].",
        );
    }
    command
}

impl ProbeSpec {
    /// The time from a fault until the probe counts as failed, in milliseconds, excluding the first period.
    pub fn failure_window_ms(&self) -> u64 {
        u64::from(self.failure_threshold) * u64::from(self.period_ms.max(self.timeout_ms))
    }
}

impl Probes {
    /// All probes disabled.
    pub const NONE: Self = Self {
        startup: None,
        liveness: None,
        readiness: None,
    };

    /// The default probes of a component.
    ///
    /// Liveness checks only what a restart can fix: an API server without etcd, or etcd without quorum, is not restarted. A hung API
    /// server is detected within 10 s, so that it is restarted within 15 s. The other components get longer, because no client waits
    /// for them.
    pub fn of(component: ComponentName) -> Self {
        match component {
            // khad already polls khavip's status continuously.
            ComponentName::Khavip => Self::NONE,
            ComponentName::Etcd => Self {
                // /health fails while there is no leader; /metrics answers as long as the process is responsive. A member that replays
                // a large log starts slowly. Under NOSPACE a member still serves reads and deletions.
                startup: Some(get(component, "/metrics", [1_000, 1_000], 600)),
                liveness: Some(get(component, "/metrics", [5_000, 3_000], 3)),
                readiness: Some(get(
                    component,
                    "/health?exclude=NOSPACE",
                    STATUS_READINESS_MS,
                    2,
                )),
            },
            ComponentName::KubeApiserver => Self {
                startup: Some(get(component, "/livez?exclude=etcd", [1_000, 1_000], 300)),
                liveness: Some(get(component, "/livez?exclude=etcd", [2_000, 2_000], 4)),
                readiness: Some(get(component, "/readyz", READINESS_MS, 2)),
            },
            ComponentName::KubeControllerManager | ComponentName::KubeScheduler => Self {
                startup: Some(get(component, "/healthz", [1_000, 1_000], 300)),
                liveness: Some(get(component, "/healthz", [5_000, 3_000], 3)),
                readiness: Some(get(component, "/healthz", STATUS_READINESS_MS, 2)),
            },
        }
    }

    /// Whether passing readiness implies liveness: the readiness probe checks at least as much, and its timeout is no longer.
    pub fn readiness_implies_liveness(&self) -> bool {
        /// Pairs of a readiness path and the liveness path that it implies.
        const IMPLIES: [(&str, &str); 2] =
            [("/health", "/metrics"), ("/readyz", "/livez?exclude=etcd")];
        let (Some(liveness), Some(readiness)) = (&self.liveness, &self.readiness) else {
            return false;
        };
        let same = match (&readiness.action, &liveness.action) {
            (ProbeAction::HttpGet(serves), ProbeAction::HttpGet(lives)) => {
                let paths = (serves.path.as_str(), lives.path.as_str());
                (serves.scheme, serves.port) == (lives.scheme, lives.port)
                    && (paths.0 == paths.1 || IMPLIES.contains(&paths))
            }
            (serves, lives) => serves == lives,
        };
        same && readiness.timeout_ms <= liveness.timeout_ms
    }

    /// The scheme that a component serves on its own port.
    pub(crate) fn scheme_of(component: ComponentName) -> HealthScheme {
        match component {
            ComponentName::Etcd => HealthScheme::Http,
            _ => HealthScheme::Https,
        }
    }
}

fn get(
    component: ComponentName,
    path: &str,
    [period_ms, timeout_ms]: [u32; 2],
    failure_threshold: u16,
) -> ProbeSpec {
    ProbeSpec {
        action: ProbeAction::HttpGet(HttpGet {
            scheme: Probes::scheme_of(component),
            path: path.to_owned(),
            port: None,
        }),
        initial_delay_ms: 0,
        period_ms,
        timeout_ms,
        success_threshold: 1,
        failure_threshold,
    }
}

/// Writes a disabled probe as `{enabled: false}`, because an omitted probe gets the default.
#[expect(clippy::ref_option, reason = "serde passes a reference to the field")]
fn written<S: Serializer>(probe: &Option<ProbeSpec>, serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Off {
        enabled: bool,
    }
    match probe {
        Some(probe) => probe.serialize(serializer),
        None => Off { enabled: false }.serialize(serializer),
    }
}
