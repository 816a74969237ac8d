//! Simulates a leader's work by writing a record every 2 ms. Like a real controller, the thread is unaware of the election.

use std::fs::OpenOptions;
use std::io::Write;
use std::process;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use khactl_sys::clock;
use khactl_tests::acting::{record, records};

/// Shorter than any possible overlap.
const EVERY: Duration = Duration::from_millis(2);

/// Writes records until the process exits.
pub(crate) fn begin(component: &str, identity: String) -> anyhow::Result<()> {
    let path = records(component);
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("cannot write {path}"))?;
    let pid = process::id();
    thread::spawn(move || {
        loop {
            let line = record(clock::monotonic(), &identity, pid);
            if let Err(error) = file.write_all(line.as_bytes()) {
                // Leading without records would hide an overlap.
                eprintln!("cannot write {path}: {error}");
                process::exit(1);
            }
            thread::sleep(EVERY);
        }
    });
    Ok(())
}
