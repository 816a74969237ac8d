//! `khactl manual`: writes the man pages of all binaries, for packaging.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory};
use clap_mangen::Man;
use khactl_daemons::{khad, khanode, khavip};

use crate::cli::Cli;
use crate::failure::{self, Failure};

/// The manual section for daemons.
const DAEMON_SECTION: &str = "8";

pub(super) fn run(into: &Path) -> Result<(), Failure> {
    write(into).map_err(|error| failure::unwritten(&error))
}

/// `khactl.1`, `khad.8`, `khanode.8`, `khavip.8`, and one page for each of their commands that is not hidden.
fn write(into: &Path) -> io::Result<()> {
    clap_mangen::generate_to(Cli::command(), into)?;
    for daemon in [
        khad::Arguments::command(),
        khanode::Arguments::command(),
        khavip::Arguments::command(),
    ] {
        let mut daemon = daemon.disable_help_subcommand(true);
        daemon.build();
        write_daemon(&daemon, into)?;
    }
    Ok(())
}

/// Like `generate_to`, which supports only section 1.
fn write_daemon(command: &Command, into: &Path) -> io::Result<()> {
    for below in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        write_daemon(below, into)?;
    }
    let page = Man::new(command.clone()).section(DAEMON_SECTION);
    page.generate_to(into).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_that_is_shown_has_a_page() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path()).unwrap();
        let page = |name: &str| dir.path().join(name).is_file();
        for shown in [
            "khactl.1",
            "khactl-init.1",
            "khactl-token-create.1",
            "khad.8",
            "khad-reset.8",
            "khanode.8",
            "khanode-reset.8",
            "khavip.8",
            "khavip-gate-remove.8",
        ] {
            assert!(page(shown), "{shown}");
        }
        assert!(!page("khactl-manual.1") && !page("khactl-lab-probe.1"));
    }
}
