//! `spec.metrics` and `spec.alerts`.

use super::fields::{Refusal, Scalar};
use super::form::{flag, number, text};
use super::scalars;
use super::section::section;

const URL_BYTES_MAX: usize = 2_048;

section! {
    /// `spec.metrics`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MetricsSpec {
        /// Whether each host also serves port 9440 on its own address, with TLS, to clients with a
        /// reader identity.
        pub remote: bool = flag().or(false),
    }
}

section! {
    /// `spec.alerts`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct AlertsSpec {
        /// At most 8 URLs that receive a JSON POST when problems begin or end. They are stored
        /// unencrypted.
        pub webhooks: Vec<String> =
            text(url).list().at_most(8, "URLs").example("https://hooks.example.org/khactl"),
        /// At most 8 base URLs of Alertmanager instances. They are stored unencrypted.
        pub alertmanagers: Vec<String> =
            text(url).list().at_most(8, "URLs").example("http://alertmanager.example.org:9093"),
        /// For how many seconds a problem must be present before it is sent, and absent before it
        /// is resolved.
        pub after_seconds: u32 = number("a time in seconds", 5..=3_600).or(30),
        /// Additional CAs for HTTPS receivers, as an absolute path on every host.
        pub ca_file: String = text(scalars::absolute_path_or_empty)
            .or(String::new())
            .example("/etc/khactl/alerts-ca.pem"),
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
