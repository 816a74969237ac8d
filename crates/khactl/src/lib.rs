//! The `khactl` command line: parses arguments, calls the agent and prints the response.
//!
//! All decisions about a cluster are made by the agent. This crate is a library so that tests can
//! check the command line against the documentation, and so that `khactl-lab` can share it.

mod address;
pub mod cli;
mod commands;
mod connection;
mod contexts;
pub mod failure;
mod identity;
mod interruption;
pub mod output;
mod printable;
mod progress;
mod refusal;
mod small_file;
mod timespan;
mod timestamp;
mod user_files;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::cli::{Cli, Format, with_suggestion};
pub use crate::commands::shared;
use crate::failure::Failure;

/// Runs one command line; what it prints and the exit code are the documented ones.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    run_with(&arguments, |cli| commands::run(cli, &arguments))
}

/// Parses a command line, passes it to `command`, and prints a failure of either.
pub fn run_with(
    arguments: &[OsString],
    command: impl FnOnce(&Cli) -> Result<ExitCode, Failure>,
) -> ExitCode {
    let cli = match Cli::read(arguments) {
        Ok(cli) => cli,
        Err(error) => return usage(&with_suggestion(error, arguments), arguments),
    };
    let format = cli.output;
    match command(&cli) {
        Ok(code) => code,
        Err(failure) => {
            failure::print(&failure, format);
            failure::exit_code(&failure)
        }
    }
}

fn usage(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    match Format::asked_for(arguments) {
        Some(format) if error.use_stderr() => {
            let failure = failure::usage(error.to_string().trim_end());
            failure::print(&failure, format);
            failure::exit_code(&failure)
        }
        _ => {
            // A closed pipe is no reason to fail a --help.
            let _ = error.print();
            ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
        }
    }
}
