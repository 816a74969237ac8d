//! `spec.servingCertificates`: the names and addresses for which kubelets may get certificates.

use std::net::IpAddr;

use super::fields::{Refusal, Scalar};
use super::form::text;
use super::section::section;
use super::{AddressPrefix, scalars};

section! {
    /// `spec.servingCertificates`. The default allows nothing.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ServingCertificatesSpec {
        /// The allowed DNS names. One `*` in the first label matches any text without a dot.
        pub names: Vec<String> = text(pattern).list().example("*.nodes.example.org"),
        /// The networks of the allowed addresses.
        pub addresses: Vec<AddressPrefix> =
            text(|it| scalars::network("10.77.0.0/24")(it)).list().example("10.77.0.0/24"),
    }
}

impl ServingCertificatesSpec {
    /// `name` must be in lowercase.
    pub fn allows_name(&self, name: &str) -> bool {
        let matches = |pattern: &String| match pattern.split_once('*') {
            None => pattern == name,
            Some((before, after)) => name
                .strip_prefix(before)
                .and_then(|rest| rest.strip_suffix(after))
                .is_some_and(|matched| !matched.contains('.')),
        };
        scalars::is_dns_name(name) && self.names.iter().any(matches)
    }

    pub fn allows_address(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|range| range.contains(address))
    }
}

fn pattern(scalar: Scalar<'_>) -> Result<String, Refusal> {
    let text = scalar.text;
    if scalars::is_dns_name(&text.replacen('*', "a", 1))
        && !text.split('.').skip(1).any(|label| label.contains('*'))
        && text.parse::<IpAddr>().is_err()
    {
        return Ok(text.to_owned());
    }
    Err(Refusal::malformed(
        "is not a DNS name or a pattern",
        "Write a lowercase name with at most one * in its first label, such as worker-*.example.org.",
    ))
}
