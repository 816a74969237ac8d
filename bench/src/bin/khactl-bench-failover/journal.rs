//! Stores each trial as a JSON line, so that an interrupted run can resume. Each line begins with the digest of the measured binaries,
//! so a new build starts over and no table mixes two builds.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::contender::Contender;
use crate::fault::Fault;
use crate::trial::Trial;

/// Identifies a trial.
pub(crate) type Key = (Contender, Fault, usize);

/// The journal file and its trials for one build.
#[derive(Debug)]
pub(crate) struct Journal {
    path: PathBuf,
    /// The digest of the binaries. It also keys keepalived's trials, so that all rows of a table come from one run.
    digest: String,
    trials: Vec<Trial>,
}

impl Journal {
    /// Reads the trials of the build with this digest, or of the latest build. `fresh` deletes the journal first.
    pub(crate) fn open(path: &Path, digest: Option<String>, fresh: bool) -> anyhow::Result<Self> {
        let shown = path.display();
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)
                .with_context(|| format!("cannot make {}", directory.display()))?;
        }
        if fresh
            && let Err(error) = fs::remove_file(path)
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error).with_context(|| format!("cannot remove {shown}"));
        }
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error).with_context(|| format!("cannot read {shown}")),
        };
        if !text.is_empty() && !text.ends_with('\n') {
            // Terminate a truncated line. Its trial is repeated.
            append(path, "\n")?;
        }
        let lines: Vec<(String, Trial)> = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect();
        let last = || lines.last().map(|(digest, _)| digest.clone());
        let digest = digest.or_else(last).unwrap_or_default();
        let trials = lines
            .into_iter()
            .filter(|(of, _)| *of == digest)
            .map(|(_, trial)| trial)
            .collect();
        Ok(Self {
            path: path.to_owned(),
            digest,
            trials,
        })
    }

    pub(crate) fn add(&mut self, trial: Trial) -> anyhow::Result<()> {
        let mut line =
            serde_json::to_string(&(&self.digest, &trial)).context("a trial has no JSON form")?;
        line.push('\n');
        append(&self.path, &line)?;
        self.trials.push(trial);
        Ok(())
    }

    /// The keys of the completed trials.
    pub(crate) fn keys(&self) -> BTreeSet<Key> {
        self.trials
            .iter()
            .map(|trial| (trial.contender, trial.fault, trial.round))
            .collect()
    }

    pub(crate) fn trials(&self) -> &[Trial] {
        &self.trials
    }
}

fn append(path: &Path, text: &str) -> anyhow::Result<()> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trial::Watched;

    fn trial(round: usize) -> Trial {
        Trial {
            contender: Contender::KhactlFast,
            fault: Fault::HostLost,
            round,
            before: Watched::default(),
            during: Watched {
                outage_ms: 57.5,
                ..Watched::default()
            },
            after: Watched::default(),
        }
    }

    fn open(path: &Path, digest: Option<&str>) -> Journal {
        Journal::open(path, digest.map(str::to_owned), false).unwrap()
    }

    #[test]
    fn what_was_measured_is_there_again_and_a_broken_line_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/trials.jsonl");
        open(&path, Some("one")).add(trial(3)).unwrap();
        fs::write(
            &path,
            fs::read_to_string(&path).unwrap() + "[\"one\",{\"contender\":\"kha",
        )
        .unwrap();
        open(&path, Some("one")).add(trial(3)).unwrap();
        let again = open(&path, Some("one"));
        assert_eq!(again.trials(), [trial(3), trial(3)]);
        assert!(
            again
                .keys()
                .contains(&(Contender::KhactlFast, Fault::HostLost, 3))
        );
        let fresh = Journal::open(&path, Some("one".to_owned()), true).unwrap();
        assert!(fresh.trials().is_empty());
    }

    #[test]
    fn another_build_begins_anew_and_without_one_the_last_is_shown() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("trials.jsonl");
        open(&path, Some("old")).add(trial(1)).unwrap();
        assert!(open(&path, Some("new")).keys().is_empty());
        open(&path, Some("new")).add(trial(2)).unwrap();
        assert_eq!(open(&path, Some("old")).trials(), [trial(1)]);
        assert_eq!(open(&path, None).trials(), [trial(2)]);
    }
}
