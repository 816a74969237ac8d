//! The RPM, its scriptlets and its Ansible tasks. The host runs Debian with `rpm`, so dependencies are not resolved.

use khactl_tests::{Hosts, Packages, Version, fetched};
use serde_json::json;

const HOST: &str = "cp1";
/// The RPM database knows none of Debian's packages.
const INSTALL_RPM: &str = r#"tar -xf rpm.tar --skip-old-files -C / && ldconfig &&
    echo '#!/bin/sh
    case "$1" in --upgrade | --reinstall) set -- --nodeps "$@" ;; esac
    exec /usr/bin/rpm "$@"' >/usr/local/bin/rpm && chmod +x /usr/local/bin/rpm"#;

#[test]
fn the_rpm_is_installed_replaced_and_removed_without_stopping_a_component() {
    let hosts = Hosts::up("e2erpm", 1);
    let package = Packages::build(hosts.scratch(), Version::Current).rpm;
    let tool = fetched("scripts/fetch/tool", "rpm").join("rpm.tar");
    hosts.bring(HOST, &tool, "rpm.tar");
    hosts.sh(HOST, INSTALL_RPM).ok();
    let inventory = hosts.inventory(&[HOST], &json!({ "khactl_package": package }));
    hosts.playbook("site", &inventory, &[]).ok();
    hosts.await_ready(HOST, 1);
    let components = || ["etcd", "kube-apiserver", "khavip"].map(|name| hosts.pid(HOST, name));
    let (before, agent) = (components(), hosts.pid(HOST, "khad"));

    hosts.step("the playbook does not install the same build again");
    hosts.playbook("upgrade_agent", &inventory, &[]).ok();
    assert_eq!(hosts.pid(HOST, "khad"), agent);

    hosts.step("replacing the package restarts only the agents");
    let reinstall = "rpm --reinstall /opt/khactl/release/*.rpm";
    hosts.sh(HOST, reinstall).ok();
    hosts.await_ready(HOST, 1);
    assert_ne!(hosts.pid(HOST, "khad"), agent);

    hosts.step("removal keeps the components, and a firewalld service that a zone uses");
    let zone = r#"mkdir -p /etc/firewalld/zones && echo '<zone><service name="khactl"/></zone>' >/etc/firewalld/zones/public.xml"#;
    hosts.sh(HOST, zone).ok();
    let message = hosts.sh(HOST, "rpm --erase khactl 2>&1").ok();
    assert!(message.contains("remains a cluster member"), "{message}");
    let left = "pgrep -x 'khad|khanode'; find /etc/systemd/system -name 'kha*'; ls /etc/firewalld/services";
    assert_eq!(hosts.sh(HOST, left).ok().trim(), "khactl.xml");

    let install = "rpm --upgrade /opt/khactl/release/*.rpm";
    hosts.sh(HOST, install).ok();
    hosts.await_ready(HOST, 1);
    let units = "set -e; for unit in khad khanode khactl-shutdown; do systemctl is-enabled $unit; systemctl is-active $unit; done";
    hosts.sh(HOST, units).ok();
    assert_eq!(components(), before);
}
