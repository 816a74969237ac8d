//! `khactl lab`: hands over to `khactl-lab`, a program that production hosts do not install.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use khactl_errors::{chain, codes};

use crate::failure::Failure;

const PROGRAM: &str = "khactl-lab";

/// Replaces this process, so the lab gets its streams and signals, and sets its exit code. Returns
/// only if that fails. The lab's hosts run the programs beside it, so `PATH` is not searched.
pub(super) fn hand_over(arguments: &[OsString]) -> Failure {
    let program = match std::env::current_exe() {
        Ok(this) => this.with_file_name(PROGRAM),
        Err(error) => return unavailable(PROGRAM, &error),
    };
    // The first argument is the name `khactl`, which the lab keeps in its messages.
    let error = Command::new(&program)
        .arg0(&arguments[0])
        .args(&arguments[1..])
        .exec();
    unavailable(&program.to_string_lossy(), &error)
}

fn unavailable(program: &str, error: &io::Error) -> Failure {
    let cause = if error.kind() == ErrorKind::NotFound {
        format!("{program} is not installed")
    } else {
        format!("cannot run {program}: {}", chain(error))
    };
    let version = env!("CARGO_PKG_VERSION");
    let advice = format!(
        "install {PROGRAM} from {PROGRAM}-{version}-linux-ARCH.tar.gz in the directory of khactl,\n\
         or run `make lab` in a clone of the repository"
    );
    Failure::new(codes::LAB_NOT_INSTALLED, "run the lab", cause, advice)
}
