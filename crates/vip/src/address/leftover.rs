//! Removes, at startup, a VIP that a dead predecessor left behind (P10). The addresses are listed in a file on tmpfs which, like them,
//! does not survive a reboot.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use crate::address::netlink::{Netlink, Request};
use crate::error::VipError;

/// The file that names the addresses, a line each.
#[derive(Debug)]
pub struct Leftover {
    path: PathBuf,
}

impl Leftover {
    pub fn new(run_dir: &Path) -> Self {
        Self {
            path: run_dir.join("vip.addresses"),
        }
    }

    /// Removes the listed addresses from every interface, and returns those that were assigned.
    pub fn clear(&self) -> Result<Vec<IpAddr>, VipError> {
        let text = match std::fs::read_to_string(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(cause) => return Err(self.file_error(cause)),
        };
        let addresses: Vec<IpAddr> = text.lines().filter_map(|line| line.parse().ok()).collect();
        remove_everywhere(&addresses)
    }

    /// Records `addresses`, and removes any that are already assigned, since this process's lease did not add them.
    pub fn remember(&self, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, VipError> {
        let lines: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let fresh = self.path.with_extension("new");
        std::fs::write(&fresh, lines.join("\n"))
            .and_then(|()| std::fs::rename(&fresh, &self.path))
            .map_err(|cause| self.file_error(cause))?;
        remove_everywhere(addresses)
    }

    fn file_error(&self, cause: io::Error) -> VipError {
        VipError::Leftover {
            path: self.path.clone(),
            cause,
        }
    }
}

fn remove_everywhere(addresses: &[IpAddr]) -> Result<Vec<IpAddr>, VipError> {
    let failed = |cause| VipError::Netlink {
        action: "removing a leftover VIP",
        cause,
    };
    let mut netlink = Netlink::open().map_err(failed)?;
    let mut removed = Vec::new();
    let _promoted = Promoted::set();
    for found in netlink.addresses().map_err(failed)? {
        if addresses.contains(&found.address) {
            match netlink.apply(&Request::remove_found(&found)) {
                Err(gone) if gone.kind() == io::ErrorKind::AddrNotAvailable => continue,
                removed => removed.map_err(failed)?,
            }
            tracing::info!(vip = %found.address, "removed a leftover VIP");
            removed.push(found.address);
        }
    }
    Ok(removed)
}

/// By default, removing a subnet's primary address also removes its secondaries. An externally added VIP may be the primary, so without
/// this sysctl the host could lose its own address.
const PROMOTE: &str = "/proc/sys/net/ipv4/conf/all/promote_secondaries";

/// Enables `promote_secondaries` until dropped.
struct Promoted(Option<String>);

impl Promoted {
    fn set() -> Self {
        let before = std::fs::read_to_string(PROMOTE).ok();
        let set =
            before.filter(|before| before.trim() == "0" && std::fs::write(PROMOTE, "1").is_ok());
        Self(set)
    }
}

impl Drop for Promoted {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            // The same file was just written successfully.
            let _ = std::fs::write(PROMOTE, before);
        }
    }
}
