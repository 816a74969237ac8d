//! The results of the checks, and how they are printed.

use std::process::ExitCode;

use khactl_kube::check::Outcome;
use serde::Serialize;
use serde_json::json;

use crate::cli::Format;
use crate::failure::{Exit, Failure};
use crate::output::{Output, line};

#[derive(Serialize)]
struct Entry {
    check: &'static str,
    #[serde(flatten)]
    outcome: Outcome,
}

impl Entry {
    fn render(&self) -> String {
        let check = self.check;
        match &self.outcome {
            Outcome::Passed { detail } => format!("✓ {check}: {detail}"),
            Outcome::Skipped { detail } => format!("· {check}: skipped, because {detail}"),
            Outcome::Failed(fault) => format!(
                "✗ {check}: {} ({})\n    try: {}",
                fault.detail, fault.code, fault.advice
            ),
        }
    }
}

pub(super) struct Report {
    output: Output,
    entries: Vec<Entry>,
}

impl Report {
    pub(super) fn new(output: Output) -> Self {
        Self {
            output,
            entries: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, check: &'static str, outcome: Outcome) {
        let entry = Entry { check, outcome };
        if self.output.format == Format::Table {
            // A closed stdout must not prevent the cleanup. `finish` reports it.
            let _ = line(&entry.render());
        }
        self.entries.push(entry);
    }

    /// Runs a check unless one of `needs` has failed.
    pub(super) async fn after(
        &mut self,
        needs: &[&str],
        check: &'static str,
        run: impl Future<Output = Outcome>,
    ) {
        let obstacle = self.failed().find(|name| needs.contains(name));
        let outcome = match obstacle {
            Some(name) => Outcome::skipped(format!("the {name} check failed")),
            None => run.await,
        };
        self.add(check, outcome);
    }

    /// Shows those of `checks` that have no result as skipped.
    pub(super) fn skip_missing(&mut self, checks: &[&'static str], reason: &str) {
        for &check in checks {
            if self.entries.iter().all(|entry| entry.check != check) {
                self.add(check, Outcome::skipped(reason));
            }
        }
    }

    fn failed(&self) -> impl Iterator<Item = &'static str> {
        self.entries
            .iter()
            .filter(|entry| matches!(entry.outcome, Outcome::Failed(_)))
            .map(|entry| entry.check)
    }

    pub(super) fn finish(&self) -> Result<ExitCode, Failure> {
        let is_passed = |entry: &&Entry| matches!(entry.outcome, Outcome::Passed { .. });
        let passed = self.entries.iter().filter(is_passed).count();
        let failed = self.failed().count();
        let skipped = self.entries.len() - passed - failed;
        let shown = self.output.show(
            &json!({"checks": self.entries, "passed": passed, "failed": failed, "skipped": skipped}),
            || format!("{passed} passed, {failed} failed, {skipped} skipped"),
        );
        if failed > 0 {
            return Ok(ExitCode::from(Exit::Failed as u8));
        }
        shown.map(|()| ExitCode::SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use khactl_kube::check::Fault;

    use super::*;

    #[tokio::test]
    async fn what_was_not_tried_is_never_passed() {
        let mut report = Report::new(Output {
            format: Format::Json,
        });
        let fault = |node: &str| Err(Fault::new("KHA4814", node, "open it"));
        let trials = [fault("n1"), Ok(()), fault("n3")];
        report.add("network", Outcome::of(trials, "fine".into()));
        report.add("logs", Outcome::of([], "fine".into()));
        let passing = || async { Outcome::of([Ok(())], "fine".into()) };
        report.after(&["network"], "dns", passing()).await;
        report.after(&["logs"], "exec", passing()).await;
        report.skip_missing(&["exec", "metrics"], "it ended");
        let lines: Vec<_> = report.entries.iter().map(Entry::render).collect();
        assert_eq!(
            lines,
            [
                "✗ network: n1; n3 (KHA4814)\n    try: open it",
                "· logs: skipped, because there is nothing to try",
                "· dns: skipped, because the network check failed",
                "✓ exec: fine",
                "· metrics: skipped, because it ended",
            ]
        );
        assert_eq!(
            json!(report.entries[0]),
            json!({"check": "network", "result": "failed", "code": "KHA4814", "detail": "n1; n3", "advice": "open it"})
        );
    }
}
