//! Clears away a VIP that a predecessor left behind when it died (rule P10), before anything else
//! is done. Which one that is stands in a file on tmpfs, as short-lived as the address itself.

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
    /// In the run directory.
    pub fn new(run_dir: &Path) -> Self {
        Self {
            path: run_dir.join("vip.addresses"),
        }
    }

    /// Removes what the file names from every interface; gives back what was there.
    pub fn clear(&self) -> Result<Vec<IpAddr>, VipError> {
        let text = match std::fs::read_to_string(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(cause) => return Err(self.file_error(cause)),
        };
        let addresses: Vec<IpAddr> = text.lines().filter_map(|line| line.parse().ok()).collect();
        remove_everywhere(&addresses)
    }

    /// Remembers these, and removes them too: whoever put them there, it was not the lease of
    /// this process.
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
        doing: "removing a leftover VIP",
        cause,
    };
    let mut netlink = Netlink::open().map_err(failed)?;
    let mut removed = Vec::new();
    let _promoted = Promoted::set();
    for found in netlink.addresses().map_err(failed)? {
        if addresses.contains(&found.address) {
            match netlink.carry_out(&Request::remove_found(&found)) {
                Err(gone) if gone.kind() == io::ErrorKind::AddrNotAvailable => continue,
                removed => removed.map_err(failed)?,
            }
            tracing::info!(vip = %found.address, "removed a leftover VIP");
            removed.push(found.address);
        }
    }
    Ok(removed)
}

/// Whether the other addresses of a network stay when the first of them is removed, which a VIP that somebody else put there
/// may be: the kernel removes them all as a rule, the host's own among them.
const PROMOTE: &str = "/proc/sys/net/ipv4/conf/all/promote_secondaries";

/// They stay while this lives.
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
            // It was set a moment ago.
            let _ = std::fs::write(PROMOTE, before);
        }
    }
}
