//! Finds other software on a host that would run a second control plane, or also hold the VIP.

use khactl_errors::codes;
use khactl_model::preflight::{Leftovers, OtherService, Presence};
use khactl_model::spec::Mode;
use std::net::IpAddr;

use super::{Finding, Level};

const CHECK: &str = "leftovers";

/// The static pods that make a control plane.
const COMPONENTS: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// The settings from the spec, if there is one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Declared<'a> {
    /// `None` if there is no spec yet.
    pub mode: Option<Mode>,
    pub vips: &'a [IpAddr],
}

pub fn check(left: &Leftovers, declared: Declared<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if declared.mode != Some(Mode::External) {
        findings.extend(control_planes(left, declared.mode));
        findings.extend(etcd_data(left));
    }
    findings.extend(holders(left, declared.vips));
    if left.kubelet_chooses_address {
        findings.push(Finding::new(
            Level::Warning,
            CHECK,
            codes::KUBELET_WITHOUT_NODE_IP,
            "kubelet runs without --node-ip: while this host holds the VIP, kubelet may register the VIP as \
             the node's address",
            "set --node-ip to this host's own address, on Debian with KUBELET_EXTRA_ARGS in /etc/default/kubelet",
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::fine(
            CHECK,
            match declared.mode {
                Some(Mode::External) => "nothing else holds the VIP",
                _ => "no other control plane found",
            },
        ));
    }
    findings
}

fn control_planes(left: &Leftovers, mode: Option<Mode>) -> Vec<Finding> {
    // Without a spec, the operator may intend to keep that control plane with `mode: external`.
    let level = match mode {
        Some(Mode::Managed) => Level::Blocking,
        _ => Level::Warning,
    };
    let mut findings = Vec::new();
    let components: Vec<&str> = COMPONENTS
        .into_iter()
        .filter(|name| left.static_pods.contains(*name))
        .collect();
    if !components.is_empty() {
        let components = components.join(", ");
        findings.push(match activity(left, OtherService::Kubelet) {
            Some(activity) => Finding::new(
                level,
                CHECK,
                codes::OTHER_CONTROL_PLANE,
                format!(
                    "kubelet {activity}, and runs {components} from /etc/kubernetes/manifests: a second control \
                     plane alongside khactl's"
                ),
                "if that cluster is no longer needed, run `kubeadm reset`; to keep it and provide only the \
                 VIP, set controlPlane.mode: external",
            ),
            None => Finding::new(
                Level::Warning,
                CHECK,
                codes::STATIC_PODS_FOUND,
                format!(
                    "/etc/kubernetes/manifests contains {components}: a kubelet would run them alongside \
                     khactl's as soon as it starts"
                ),
                "move these files away before a kubelet starts here",
            ),
        });
    }
    for service in [OtherService::K3s, OtherService::Rke2] {
        let Some(activity) = activity(left, service) else {
            continue;
        };
        let name = service.as_str();
        findings.push(Finding::new(
            level,
            CHECK,
            codes::OTHER_CONTROL_PLANE,
            format!("{name} {activity}: a second control plane alongside khactl's"),
            format!(
                "if that cluster is no longer needed, uninstall {name} ({name}-uninstall.sh); to keep it and \
                 provide only the VIP, set controlPlane.mode: external"
            ),
        ));
    }
    findings
}

fn etcd_data(left: &Leftovers) -> Option<Finding> {
    let directory = left.etcd_data.as_ref()?;
    Some(Finding::new(
        Level::Info,
        CHECK,
        codes::OTHER_ETCD_DATA,
        format!(
            "{directory} contains the data of another etcd, which khactl neither reads nor changes"
        ),
        "remove it once that cluster is no longer needed",
    ))
}

/// Findings about software that could hold a VIP.
fn holders(left: &Leftovers, vips: &[IpAddr]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (file, addresses) in &left.addresses {
        let service = if file.starts_with("/etc/keepalived/") {
            OtherService::Keepalived
        } else {
            OtherService::Kubelet
        };
        let Some(activity) = activity(left, service) else {
            continue;
        };
        for vip in vips.iter().filter(|vip| addresses.contains(*vip)) {
            findings.push(Finding::new(
                Level::Blocking,
                CHECK,
                codes::OTHER_VIP_MANAGER,
                format!(
                    "{} {activity}, and {file} contains the VIP {vip}: the address would have two owners",
                    service.as_str()
                ),
                match service {
                    OtherService::Keepalived => "run `systemctl disable --now keepalived` on every host before \
                        khactl takes the VIP",
                    _ => "move that file away on every host before khactl takes the VIP",
                },
            ));
        }
    }
    for service in [OtherService::Keepalived, OtherService::Haproxy] {
        let reported = service == OtherService::Keepalived
            && findings.iter().any(|f| f.code == codes::OTHER_VIP_MANAGER);
        if let Some(activity) = activity(left, service)
            && !reported
        {
            findings.push(Finding::new(
                Level::Info,
                CHECK,
                codes::OTHER_BALANCER,
                format!(
                    "{} {activity}, with no known conflict with the spec",
                    service.as_str()
                ),
                "no action is needed if it serves something else; khactl needs neither keepalived nor haproxy",
            ));
        }
    }
    findings
}

/// Whether the service runs or starts at boot, for messages; `None` if neither.
fn activity(left: &Leftovers, service: OtherService) -> Option<&'static str> {
    let Presence { running, enabled } = left.services.get(&service).copied().unwrap_or_default();
    match (running, enabled) {
        (true, _) => Some("runs"),
        (false, true) => Some("starts at boot"),
        (false, false) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    const RUNS: Presence = Presence {
        running: true,
        enabled: false,
    };
    const ENABLED: Presence = Presence {
        running: false,
        enabled: true,
    };

    fn managed(vips: &[IpAddr]) -> Declared<'_> {
        Declared {
            mode: Some(Mode::Managed),
            vips,
        }
    }

    fn external(vips: &[IpAddr]) -> Declared<'_> {
        Declared {
            mode: Some(Mode::External),
            vips,
        }
    }

    fn kubeadm(kubelet: Presence) -> Leftovers {
        Leftovers {
            static_pods: ["etcd", "kube-apiserver", "my-own"]
                .map(str::to_owned)
                .into(),
            etcd_data: Some("/var/lib/etcd".to_owned()),
            services: [(OtherService::Kubelet, kubelet)].into(),
            ..Leftovers::default()
        }
    }

    fn holding(file: &str, service: OtherService, presence: Presence) -> Leftovers {
        Leftovers {
            services: [(service, presence)].into(),
            addresses: BTreeMap::from([(file.to_owned(), BTreeSet::from([vip()]))]),
            ..Leftovers::default()
        }
    }

    fn vip() -> IpAddr {
        [10, 77, 0, 100].into()
    }

    #[test]
    fn a_clean_host_is_fine_in_every_mode() {
        for declared in [Declared::default(), managed(&[vip()]), external(&[vip()])] {
            let found = check(&Leftovers::default(), declared);
            assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
        }
    }

    #[test]
    fn a_kubelet_with_a_control_plane_blocks_one_of_our_own_and_no_external_one() {
        for presence in [RUNS, ENABLED] {
            let found = check(&kubeadm(presence), managed(&[]));
            assert!(
                found[0].finding.contains("runs etcd, kube-apiserver from"),
                "{found:?}"
            );
            assert_eq!(
                levels_and_codes(&found),
                [(Level::Blocking, "KHA1140"), (Level::Info, "KHA1142")]
            );
            let found = check(&kubeadm(presence), Declared::default());
            assert_eq!(found[0].level, Level::Warning);
            let found = check(&kubeadm(presence), external(&[]));
            assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
        }
    }

    #[test]
    fn static_pods_without_a_kubelet_are_a_warning() {
        let found = check(&kubeadm(Presence::default()), managed(&[]));
        assert_eq!(
            levels_and_codes(&found),
            [(Level::Warning, "KHA1141"), (Level::Info, "KHA1142")]
        );
    }

    #[test]
    fn a_kubelet_alone_is_fine() {
        let mut left = kubeadm(RUNS);
        left.static_pods = ["my-own".to_owned()].into();
        left.etcd_data = None;
        assert_eq!(
            levels_and_codes(&check(&left, managed(&[]))),
            [(Level::Fine, "")]
        );
    }

    #[test]
    fn a_kubelet_that_could_take_the_vip_for_its_own_address_is_warned_of() {
        let left = Leftovers {
            kubelet_chooses_address: true,
            ..Leftovers::default()
        };
        for declared in [managed(&[]), external(&[])] {
            assert_eq!(
                levels_and_codes(&check(&left, declared)),
                [(Level::Warning, "KHA1145")]
            );
        }
    }

    #[test]
    fn k3s_and_rke2_block_by_their_names() {
        for service in [OtherService::K3s, OtherService::Rke2] {
            let left = Leftovers {
                services: [(service, ENABLED)].into(),
                ..Leftovers::default()
            };
            let found = check(&left, managed(&[]));
            assert!(found[0].finding.starts_with(service.as_str()), "{found:?}");
            assert_eq!(levels_and_codes(&found), [(Level::Blocking, "KHA1140")]);
        }
    }

    #[test]
    fn another_vip_owner_blocks_in_every_mode() {
        for (file, service) in [
            ("/etc/keepalived/keepalived.conf", OtherService::Keepalived),
            (
                "/etc/kubernetes/manifests/kube-vip.yaml",
                OtherService::Kubelet,
            ),
        ] {
            let left = holding(file, service, RUNS);
            for declared in [managed(&[vip()]), external(&[vip()])] {
                let found = check(&left, declared);
                assert!(found[0].finding.contains(file), "{found:?}");
                assert_eq!(levels_and_codes(&found), [(Level::Blocking, "KHA1143")]);
            }
            // A service that is neither running nor enabled holds no address.
            let found = check(
                &holding(file, service, Presence::default()),
                managed(&[vip()]),
            );
            assert_eq!(levels_and_codes(&found), [(Level::Fine, "")]);
        }
    }

    #[test]
    fn unrelated_keepalived_and_haproxy_are_informational() {
        let other: IpAddr = [10, 77, 0, 99].into();
        let mut left = holding(
            "/etc/keepalived/keepalived.conf",
            OtherService::Keepalived,
            RUNS,
        );
        left.services.insert(OtherService::Haproxy, ENABLED);
        let found = check(&left, managed(&[other]));
        assert_eq!(
            levels_and_codes(&found),
            [(Level::Info, "KHA1144"), (Level::Info, "KHA1144")]
        );
    }
}
