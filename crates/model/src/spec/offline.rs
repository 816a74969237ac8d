//! Validates a spec on a machine that does not know the hosts' networks.

use std::net::IpAddr;

use super::{AddressPrefix, ClusterSpec, KnownNetworks, Problem, SpecProblems, reading};

/// A spec that passes every check that needs only its text.
#[derive(Debug)]
pub struct OfflineSpec {
    /// The canonical text. A VIP that was written without a prefix still has none, and a minor version stays one.
    pub yaml: String,
    pub warnings: Vec<Problem>,
}

impl OfflineSpec {
    /// A VIP without a prefix is checked in the smallest network that it can be in, so that the assumption causes no error.
    pub fn parse(text: &str) -> Result<Self, SpecProblems> {
        let mut first = None;
        let completed = super::complete_version(text, |_, release| Some(*first.insert(release)));
        let text = completed.as_deref().unwrap_or(text);
        let vips = reading::read(text, everywhere()).spec.vip.addresses;
        let bare = vips.iter().filter(|vip| vip.prefix() == 1);
        let assumed: Vec<_> = bare
            .filter_map(|vip| smallest_network(vip.address()))
            .collect();
        let as_written = |shown: &str| {
            assumed.iter().fold(shown.to_owned(), |shown, vip| {
                shown.replacen(&vip.to_string(), &vip.address().to_string(), 1)
            })
        };
        let networks = KnownNetworks {
            active: assumed.clone(),
            host: Vec::new(),
        };
        let spec = ClusterSpec::parse_with_networks(text, networks).map_err(|mut refusal| {
            for problem in &mut refusal.problems {
                problem.message = as_written(&problem.message);
            }
            refusal
        })?;
        let mut yaml = as_written(&spec.to_yaml());
        if let Some(first) = first {
            let minor = format!("kubernetesVersion: v{}.{}", first.major, first.minor);
            yaml = yaml.replacen(&format!("{minor}.0"), &minor, 1);
        }
        Ok(Self {
            yaml,
            warnings: spec.warnings().to_vec(),
        })
    }
}

/// Networks that give the prefix 1 to every VIP without one.
pub(super) fn everywhere() -> KnownNetworks {
    let halves = ["0.0.0.0/1", "128.0.0.0/1", "::/1", "8000::/1"];
    KnownNetworks {
        active: halves.iter().filter_map(|half| half.parse().ok()).collect(),
        host: Vec::new(),
    }
}

/// Both addresses of such a network are usable.
fn smallest_network(address: IpAddr) -> Option<AddressPrefix> {
    AddressPrefix::new(address, if address.is_ipv4() { 31 } else { 127 }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Code;

    fn parse(vip: &str) -> Result<OfflineSpec, SpecProblems> {
        OfflineSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: ['{vip}']}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n"
        ))
    }

    #[test]
    fn a_vip_is_printed_as_it_was_written() {
        for vip in ["10.77.0.100/24", "10.77.0.255", "10.77.1.0", "fd00::100"] {
            let yaml = parse(vip).unwrap().yaml;
            assert!(
                yaml.contains(vip) && !yaml.contains(&format!("{vip}/")),
                "{yaml}"
            );
            assert_eq!(OfflineSpec::parse(&yaml).unwrap().yaml, yaml);
        }
    }

    #[test]
    fn a_vip_that_is_wrong_in_every_network_is_refused() {
        for (vip, code) in [
            ("10.244.0.5", Code::VipInsideClusterNetwork),
            ("127.0.0.1", Code::UnusableVip),
            ("10.77.0.100/1", Code::UnusableVip),
        ] {
            let refusal = parse(vip).unwrap_err();
            assert_eq!(refusal.problems[0].code, code, "{refusal}");
            assert!(!refusal.to_string().contains("/31"), "{refusal}");
        }
    }
}
