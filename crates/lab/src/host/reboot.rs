//! Reboots of one lab host. A command inside the host requests it, and a process on the machine performs it.

use std::fs::{File, OpenOptions};
use std::process::{Command, Stdio};
use std::time::Duration;

use khactl_sys::detach::detach;

use super::LabHost;
use crate::error::{LabError, Result};

/// The agents' reboot command. `boot.sh` creates it.
pub(super) const COMMAND: &str = "/opt/khactl/reboot";
/// What that command writes to, below the host's root.
const PIPE: &str = "opt/khactl/reboot.pipe";
const REQUESTED: &str = "opt/khactl/reboot.requested";

/// Short, because containerd's shims ignore SIGTERM.
const GRACE: Duration = Duration::from_secs(2);

impl LabHost {
    /// Shuts the host down gracefully and starts it again, with a new boot id.
    pub fn reboot(&self) -> Result<()> {
        self.stop(GRACE)?;
        self.start()
    }

    /// Whether the reboot command has run since the host booted.
    pub fn requests_reboot(&self) -> bool {
        self.root_dir()
            .is_ok_and(|root| root.join(REQUESTED).exists())
    }

    /// `None` while the host is off.
    pub fn boot_id(&self) -> Option<String> {
        let file = self.root_dir().ok()?.join("proc/sys/kernel/random/boot_id");
        Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
    }

    /// Starts a process that runs `khactl lab reboot` on request, and otherwise exits with the host. It runs in the switch's
    /// network namespace, where the lab's teardown finds it.
    pub(super) fn serve_reboot_request(&self) -> Result<()> {
        let (Some(binaries), Some(lab)) = (&self.binaries.dir, self.state_dir.file_name()) else {
            return Ok(());
        };
        if self.binaries.manual_reboots {
            return Ok(());
        }
        let (pipe, log) = (
            self.root_dir()?.join(PIPE),
            self.layout.disk.join("reboot.log"),
        );
        let errors = OpenOptions::new().create(true).append(true).open(&log);
        let mut serve = Command::new("nsenter");
        serve
            .arg(format!("--net={}", self.switch.netns_file().display()))
            .args(["--", "setsid", "--fork", "sh", "-c"])
            .args([r#"read -r _ && exec "$@" </dev/null"#, "lab-reboot"])
            .arg(binaries.join("khactl"))
            .args(["lab", "reboot", self.name(), "--name"])
            .arg(lab)
            .current_dir("/")
            .stdin(File::open(&pipe).map_err(LabError::file("open", &pipe))?)
            .stdout(Stdio::null())
            .stderr(errors.map_err(LabError::file("open", &log))?);
        detach(&mut serve, None);
        serve.status().map(drop).map_err(|source| LabError::Spawn {
            binary: "nsenter".to_owned(),
            source,
        })
    }
}
