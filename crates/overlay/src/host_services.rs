//! Settings of firewalld and NetworkManager. They are not confined to a network namespace, so a nested host makes none.

use std::io;
use std::path::Path;

use khactl_model::spec::AddressPrefix;

use crate::layout::{BRIDGE, VXLAN, routed_ranges};
use crate::undo::Undo;
use crate::{Options, tools};

const NETWORK_MANAGER_FILE: &str = "/etc/NetworkManager/conf.d/khactl.conf";

/// Marks the devices unmanaged, or removes that mark.
pub(crate) async fn set_unmanaged(options: &Options, unmanaged: bool) -> io::Result<()> {
    if options.nested || !Path::new("/etc/NetworkManager").is_dir() {
        return Ok(());
    }
    let path = Path::new(NETWORK_MANAGER_FILE);
    let changed = if unmanaged {
        // `unmanaged-devices` would replace the operator's list.
        tools::write_file(
            path,
            &format!(
                "[device-khactl]\nmatch-device=interface-name:{VXLAN};interface-name:{BRIDGE}\nmanaged=0\n"
            ),
        )?
    } else {
        tools::remove_file(path)?
    };
    if changed && is_active("NetworkManager").await {
        tools::run("systemctl", "reload NetworkManager", "").await?;
    }
    Ok(())
}

async fn is_active(unit: &str) -> bool {
    tools::run("systemctl", &format!("is-active --quiet {unit}"), "")
        .await
        .is_ok()
}

async fn firewall_cmd(arguments: &str) -> io::Result<String> {
    Ok(tools::run("firewall-cmd", arguments, "")
        .await?
        .trim()
        .to_owned())
}

pub(crate) async fn firewalld_runs(options: &Options) -> bool {
    !options.nested && tools::locate("firewall-cmd").is_some() && is_active("firewalld").await
}

/// Opens the VXLAN port and trusts the pod ranges. The settings are also permanent, because a reload drops the others.
pub(crate) async fn open_firewalld(
    options: &Options,
    interface: &str,
    port: u16,
    pod_cidrs: &[AddressPrefix],
) -> io::Result<()> {
    let default = firewall_cmd("--get-default-zone").await?;
    let zone = firewall_cmd(&format!("--get-zone-of-interface={interface}"))
        .await
        .unwrap_or(default);
    let mut settings = vec![(zone, format!("port={port}/udp"))];
    for range in routed_ranges(pod_cidrs) {
        settings.push(("trusted".to_owned(), format!("source={range}")));
    }
    for (zone, setting) in settings {
        // What the operator has set is not recorded, and so survives a reset.
        if firewall_cmd(&format!("--permanent --zone={zone} --query-{setting}"))
            .await
            .is_err()
        {
            Undo::update(options, |undo| {
                undo.firewalld.insert((zone.clone(), setting.clone()));
            })?;
            firewall_cmd(&format!("--permanent --zone={zone} --add-{setting}")).await?;
        }
        if firewall_cmd(&format!("--zone={zone} --query-{setting}"))
            .await
            .is_err()
        {
            firewall_cmd(&format!("--zone={zone} --add-{setting}")).await?;
        }
    }
    Ok(())
}

pub(crate) async fn close_firewalld(
    options: &Options,
    zone: &str,
    setting: &str,
) -> io::Result<()> {
    let arguments = format!("--zone={zone} --remove-{setting}");
    if firewalld_runs(options).await {
        firewall_cmd(&format!("--permanent {arguments}")).await?;
        firewall_cmd(&arguments).await?;
    } else if !options.nested {
        tools::run("firewall-offline-cmd", &arguments, "").await?;
    }
    Ok(())
}
