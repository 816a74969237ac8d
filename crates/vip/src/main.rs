//! The program `khavip`. khad starts it; nobody needs to call it by hand.

use std::io::{Read, Write};
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use clap::Parser;
use khactl_daemons::khavip::{Arguments, Command, GateCommand};
use khactl_vip::address::who_has;
use khactl_vip::error::{VipError, chain};
use khactl_vip::gate::{GateStatus, GateWatch};
use khactl_vip::hand_over::hand_over;
use khactl_vip::release::{release, remove_gate};
use khactl_vip::run::{RunOptions, run};
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

/// Minutes of a busy khavip.
const LOG_LINES_MAX: usize = 2_000;
const LOG_END: Duration = Duration::from_secs(1);

/// More than any feed takes.
const FEED_BYTES_MAX: u64 = 1024 * 1024;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    // The log lies on a disk, which may stand still: lines wait for it in a thread of their own, and are lost when there are too
    // many. Nobody who has the VIP or a client in hand waits.
    let (log, rest) = NonBlockingBuilder::default()
        .buffered_lines_limit(LOG_LINES_MAX)
        .thread_name("log")
        .finish(std::io::stderr());
    tracing_subscriber::fmt()
        .with_writer(log)
        .with_ansi(false)
        .with_env_filter(
            EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info")),
        )
        .init();
    let code = match carry_out(arguments.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", chain(&error));
            ExitCode::FAILURE
        }
    };
    finish(rest);
    code
}

/// Lets the log have its last lines, unless it takes none.
fn finish(rest: WorkerGuard) {
    let (end, ended) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        drop(rest);
        drop(end);
    });
    let _closed = ended.recv_timeout(LOG_END);
}

fn carry_out(command: Command) -> Result<(), VipError> {
    match command {
        Command::Run { run_dir, socket } => run(&RunOptions { run_dir, socket }),
        Command::Release { run_dir } => {
            let mut feed = Vec::new();
            std::io::stdin()
                .take(FEED_BYTES_MAX)
                .read_to_end(&mut feed)
                .map_err(|cause| VipError::Runtime {
                    doing: "reading the configuration from standard input",
                    cause,
                })?;
            release(&run_dir, &feed)
        }
        Command::HandOver { socket, rest } => {
            let held = hand_over(&socket, Duration::from_secs(rest))?;
            tracing::info!(held, "this host does not hold the VIP");
            Ok(())
        }
        Command::Gate { command } => match command {
            GateCommand::Check => say(&GateWatch::check()),
            GateCommand::Remove { run_dir } => remove_gate(&run_dir),
        },
        Command::WhoHas { address } => {
            let others = who_has(address).map_err(|cause| VipError::Netlink {
                doing: "probing for an address conflict",
                cause,
            })?;
            others.iter().try_for_each(|mac| print(mac))
        }
    }
}

fn say(gate: &GateStatus) -> Result<(), VipError> {
    let kind = gate.kind.name();
    match gate.reason.as_str() {
        "" => print(kind),
        reason => print(&format!("{kind}: {reason}")),
    }
}

fn print(line: &str) -> Result<(), VipError> {
    writeln!(std::io::stdout(), "{line}").map_err(|cause| VipError::Runtime {
        doing: "writing to standard output",
        cause,
    })
}
