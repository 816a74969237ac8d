//! Whether firewalld keeps the other hosts out.

use khactl_errors::codes;

use super::{Finding, Level};

/// It only warns, because a trusted source or a port range may admit the hosts.
pub fn closed() -> Finding {
    Finding::new(
        Level::Warning,
        "firewall",
        codes::FIREWALLD_CLOSED,
        "firewalld runs, and no zone names the service khactl, so other hosts probably cannot reach this one",
        "on each control-plane host, run `firewall-cmd --reload && firewall-cmd --permanent --add-service=khactl \
         --add-service=khactl-node && firewall-cmd --reload`",
    )
}
