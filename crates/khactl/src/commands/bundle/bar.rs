//! The progress of a bundle download: a bar on a terminal, plain lines elsewhere.
//!
//! No lines are printed with JSON or YAML output, where stdout must hold only the result, or once stdout is closed.

use indicatif::ProgressBar;
use khactl_bundle::Progress;

use crate::cli::Format;
use crate::output::{Output, line};
use crate::progress::bytes_bar;

/// The progress of one command.
pub(super) struct Bar {
    live: bool,
    lines: bool,
    current: Option<ProgressBar>,
}

impl Bar {
    pub(super) fn new(output: Output) -> Self {
        Self {
            live: output.is_live(),
            lines: output.format == Format::Table,
            current: None,
        }
    }

    pub(super) fn show(&mut self, progress: Progress<'_>) {
        match progress {
            Progress::Started { file, done, total } if self.live => {
                let bar = self.current.get_or_insert_with(|| bytes_bar(file));
                bar.set_length(total.unwrap_or(done));
                bar.set_position(done);
            }
            Progress::Advanced { done } => {
                if let Some(bar) = &self.current {
                    bar.set_position(done);
                }
            }
            Progress::Verified { .. } => self.clear(),
            _ => {}
        }
        if let Some(text) = text(&progress).filter(|_| self.lines) {
            let print = || line(&text);
            let printed = match &self.current {
                Some(bar) => bar.suspend(print),
                None => print(),
            };
            // If stdout is closed, stop printing but finish the bundle.
            self.lines &= printed.is_ok();
        }
    }

    fn clear(&mut self) {
        if let Some(bar) = self.current.take() {
            bar.finish_and_clear();
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The same fixed format as the steps of other commands: `bundle: kubectl: finished (36 MiB)`.
fn text(progress: &Progress<'_>) -> Option<String> {
    Some(match progress {
        Progress::Started { file, done: 0, .. } => format!("bundle: {file}: started"),
        Progress::Started { file, done, .. } => {
            format!("bundle: {file}: resuming at {} MiB", done >> 20)
        }
        Progress::Interrupted { file, reason } => format!("bundle: {file}: waiting: {reason}"),
        Progress::Verified { file, size } => {
            format!("bundle: {file}: finished ({} MiB)", size >> 20)
        }
        Progress::Packing => "bundle: pack: started".to_owned(),
        Progress::Advanced { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_lines_have_the_form_of_other_commands_steps() {
        let file = "kubectl";
        let begins = |done| Progress::Started {
            file,
            done,
            total: None,
        };
        let verified = Progress::Verified {
            file,
            size: 36 << 20,
        };
        let lines = [begins(0), begins(5 << 20), verified].map(|progress| text(&progress));
        assert_eq!(
            lines.map(Option::unwrap_or_default),
            [
                "bundle: kubectl: started",
                "bundle: kubectl: resuming at 5 MiB",
                "bundle: kubectl: finished (36 MiB)"
            ]
        );
        assert_eq!(text(&Progress::Advanced { done: 1 }), None);
    }
}
