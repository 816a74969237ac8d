//! Collects the samples of `khactl lab probe` and `khactl lab write`, which run inside the client
//! and print one JSON line for each.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

pub use khactl_measure::{Sample, SampleKind, Tally, micros, now_us, tally};

use crate::error::{LabError, Result};

/// A running `khactl lab probe` or `khactl lab write`. Dropped, it is killed.
#[derive(Debug)]
pub struct Measurement {
    child: Child,
    samples: Arc<Mutex<Vec<Sample>>>,
    reader: Option<JoinHandle<()>>,
}

impl Measurement {
    /// Starts the command, most often made by [`crate::LabHost::exec`] of the client. Call it from
    /// a thread that lives as long as the measurement: a lab's command dies with its thread.
    pub fn start(mut command: Command) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|source| LabError::Spawn {
                binary: format!("{command:?}"),
                source,
            })?;
        let samples = Arc::new(Mutex::new(Vec::new()));
        let reader = child.stdout.take().map(|stdout| {
            let samples = Arc::clone(&samples);
            std::thread::spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(io_ok) {
                    // Skip a line that was truncated by a kill.
                    if let Ok(sample) = serde_json::from_str(&line) {
                        lock(&samples).push(sample);
                    }
                }
            })
        });
        Ok(Self {
            child,
            samples,
            reader,
        })
    }

    /// The samples so far, in order of completion.
    pub fn samples(&self) -> Vec<Sample> {
        lock(&self.samples).clone()
    }

    /// Counts the successful attempts that started at or after `from_us`.
    pub fn successes_since(&self, kind: SampleKind, from_us: u64) -> usize {
        lock(&self.samples)
            .iter()
            .rev()
            .filter(|sample| sample.kind == kind && sample.ok && sample.at_us >= from_us)
            .count()
    }

    /// Stops gracefully, letting in-flight attempts finish. Returns all samples.
    pub fn stop(mut self) -> Result<Vec<Sample>> {
        drop(self.child.stdin.take());
        if let Some(reader) = self.reader.take() {
            // Fails only if the reader panicked, and its samples are still available then.
            let _ = reader.join();
        }
        let status = self.child.wait().map_err(|source| LabError::Spawn {
            binary: "the measurement".into(),
            source,
        })?;
        if !status.success() {
            return Err(LabError::Tool {
                command: "the measurement in the client".into(),
                output: status.to_string(),
            });
        }
        Ok(self.samples())
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        // Harmless if `stop` has already reaped the child.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn io_ok(line: std::io::Result<String>) -> Option<String> {
    line.ok()
}

fn lock(samples: &Mutex<Vec<Sample>>) -> std::sync::MutexGuard<'_, Vec<Sample>> {
    samples.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurement_reads_the_lines_of_its_command() {
        let line = r#"{"kind":"connect","at_us":7,"took_us":3,"ok":true}"#;
        let mut command = Command::new("sh");
        command.args([
            "-c",
            &format!("echo '{line}'; echo nonsense; cat >/dev/null"),
        ]);
        let samples = Measurement::start(command).unwrap().stop().unwrap();
        assert_eq!(samples, [serde_json::from_str::<Sample>(line).unwrap()]);
    }

    #[test]
    fn a_failed_measurement_is_an_error() {
        let mut command = Command::new("sh");
        command.args(["-c", "exit 3"]);
        assert!(Measurement::start(command).unwrap().stop().is_err());
    }
}
