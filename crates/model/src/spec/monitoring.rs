//! `spec.metrics` and `spec.alerts`.

use serde::Serialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::problem::Code;
use super::scalars;

const RECEIVERS_MAX: usize = 8;
const URL_BYTES_MAX: usize = 2_048;

/// `spec.metrics`
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct MetricsSpec {
    /// Whether each host also serves port 9440 on its own address, with TLS, to clients with a reader identity.
    pub remote: bool,
}

/// `spec.alerts`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(default))]
pub struct AlertsSpec {
    /// At most 8 URLs that receive a JSON POST when problems begin or end. They are stored unencrypted.
    #[cfg_attr(feature = "schema", schemars(extend("items" = super::schema::strings(&["https://hooks.example.org/khactl"]))))]
    pub webhooks: Vec<String>,
    /// At most 8 base URLs of Alertmanager instances. They are stored unencrypted.
    #[cfg_attr(feature = "schema", schemars(extend("items" = super::schema::strings(&["http://alertmanager.example.org:9093"]))))]
    pub alertmanagers: Vec<String>,
    /// For how many seconds a problem must be present before it is sent, and absent before it is resolved.
    #[cfg_attr(feature = "schema", schemars(range(min = 5, max = 3_600)))]
    pub after_seconds: u32,
    /// Additional CAs for HTTPS receivers, as an absolute path on every host.
    #[cfg_attr(feature = "schema", schemars(example = &"/etc/khactl/alerts-ca.pem"))]
    pub ca_file: String,
}

impl Default for AlertsSpec {
    fn default() -> Self {
        Self {
            webhooks: Vec::new(),
            alertmanagers: Vec::new(),
            after_seconds: 30,
            ca_file: String::new(),
        }
    }
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
pub(super) fn is_default<T: Default + PartialEq>(section: &&T) -> bool {
    **section == T::default()
}

pub(super) fn metrics(r: &mut Reader, spec: &Fields<'_>) -> MetricsSpec {
    let section = r.section(spec, "metrics", &["remote"]);
    MetricsSpec {
        remote: r.value(&section, "remote", false, scalars::flag),
    }
}

pub(super) fn alerts(r: &mut Reader, spec: &Fields<'_>) -> AlertsSpec {
    let section = r.section(
        spec,
        "alerts",
        &["webhooks", "alertmanagers", "afterSeconds", "caFile"],
    );
    let default = AlertsSpec::default();
    let mut urls = |name| {
        let urls = r.list(&section, name, url).unwrap_or_default();
        if urls.len() > RECEIVERS_MAX {
            r.problem(
                &section.path(name),
                Code::OutOfRange,
                format!("there are {} URLs", urls.len()),
                format!("Keep at most {RECEIVERS_MAX}."),
            );
        }
        urls
    };
    AlertsSpec {
        webhooks: urls("webhooks"),
        alertmanagers: urls("alertmanagers"),
        after_seconds: r.value(
            &section,
            "afterSeconds",
            default.after_seconds,
            scalars::number("a time in seconds", 5_u32..=3_600),
        ),
        ca_file: r.value(
            &section,
            "caFile",
            default.ca_file,
            scalars::absolute_path_or_empty,
        ),
    }
}

/// The message does not repeat the URL, which may hold a token.
fn url(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let text = scalar.text;
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"));
    let has_host =
        rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['/', ':', '?', '#']));
    if has_host && text.len() <= URL_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(text.to_owned());
    }
    Err(Refusal::secret(
        "is not an HTTP URL",
        "Write http://HOST/PATH or https://HOST/PATH, without spaces, in at most 2048 bytes.",
    ))
}
