//! A running command whose output can be awaited line by line, so that it can be killed at a chosen point.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::outcome::Outcome;
use crate::wait::until;

/// A running command. Dropping it kills it. A command inside a lab host dies with the thread that started it.
#[derive(Debug)]
pub struct Running {
    name: String,
    child: Child,
    stdout: Arc<Lines>,
    stderr: Arc<Mutex<String>>,
    readers: Vec<JoinHandle<()>>,
}

/// The output so far, with a condition variable that signals each new line.
#[derive(Debug, Default)]
struct Lines {
    printed: Mutex<Printed>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Printed {
    lines: Vec<String>,
    ended: bool,
}

impl Lines {
    fn change(&self, change: impl FnOnce(&mut Printed)) {
        change(&mut lock(&self.printed));
        self.changed.notify_all();
    }
}

impl Running {
    /// Starts it; `name` is for messages.
    #[track_caller]
    pub fn start(name: &str, mut command: Command) -> Self {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => panic!("cannot run {name}: {error}"),
        };
        let stdout = Arc::new(Lines::default());
        let stderr = Arc::new(Mutex::new(String::new()));
        let mut readers = Vec::new();
        if let Some(pipe) = child.stdout.take() {
            let lines = Arc::clone(&stdout);
            readers.push(std::thread::spawn(move || {
                for line in BufReader::new(pipe).lines().map_while(Result::ok) {
                    lines.change(|printed| printed.lines.push(line));
                }
                lines.change(|printed| printed.ended = true);
            }));
        }
        if let Some(mut pipe) = child.stderr.take() {
            let text = Arc::clone(&stderr);
            readers.push(std::thread::spawn(move || {
                let mut bytes = Vec::new();
                // If the read fails, keep the partial output.
                let _ = pipe.read_to_end(&mut bytes);
                lock(&text).push_str(&String::from_utf8_lossy(&bytes));
            }));
        }
        Self {
            name: name.to_owned(),
            child,
            stdout,
            stderr,
            readers,
        }
    }

    /// The lines so far.
    pub fn lines(&self) -> Vec<String> {
        lock(&self.stdout.printed).lines.clone()
    }

    /// Waits for a matching line; returns false if the output ends without one. It does not poll, because an announced step may be over
    /// a millisecond later. Panics after `within`.
    #[track_caller]
    pub fn shows(&self, within: Duration, line: impl Fn(&str) -> bool) -> bool {
        let shown = |printed: &Printed| printed.lines.iter().any(|text| line(text));
        let waited =
            self.stdout
                .changed
                .wait_timeout_while(lock(&self.stdout.printed), within, |printed| {
                    !printed.ended && !shown(printed)
                });
        let (printed, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let found = shown(&printed);
        assert!(
            found || printed.ended,
            "waited {} s in vain for a line of {}: {:?}",
            within.as_secs(),
            self.name,
            printed.lines
        );
        found
    }

    pub fn has_exited(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Waits for the command to exit; panics after `within`.
    #[track_caller]
    pub fn wait(mut self, within: Duration) -> Outcome {
        let status = until(&format!("{} ends", self.name), within, || {
            self.child.try_wait().ok().flatten()
        });
        for reader in self.readers.drain(..) {
            // This fails only if the reader panicked, and its output so far is kept.
            let _ = reader.join();
        }
        Outcome {
            command: self.name.clone(),
            code: status.code(),
            stdout: self.lines().join("\n"),
            stderr: lock(&self.stderr).clone(),
        }
    }

    /// Kills the command with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Running {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Running::start("the script", command)
    }

    #[test]
    fn the_outcome_has_the_exit_code_and_both_outputs() {
        let outcome = shell("echo one; echo two; echo wrong >&2; exit 3").wait(crate::SOON);
        assert_eq!(outcome.code, Some(3));
        assert_eq!(outcome.stdout, "one\ntwo");
        assert_eq!(outcome.stderr, "wrong\n");
    }

    #[test]
    fn a_command_is_killed_at_an_awaited_line() {
        let mut running = shell("echo here; exec sleep 1000");
        assert!(running.shows(crate::SOON, |line| line == "here"));
        assert_eq!(running.lines(), ["here"]);
        assert!(!running.has_exited());
        running.kill();
    }

    #[test]
    fn a_line_is_not_waited_for_once_the_output_has_ended() {
        let running = shell("echo here");
        assert!(!running.shows(crate::SOON, |line| line == "there"));
        assert!(running.shows(crate::SOON, |line| line == "here"));
    }
}
