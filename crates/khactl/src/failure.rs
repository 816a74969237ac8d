//! Why a command failed, and how that is printed.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use khactl_errors::{chain, codes};
use serde::Serialize;

use crate::cli::Format;

/// What was being done, what is wrong and what to try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Failure {
    pub(crate) code: String,
    #[serde(rename = "doing")]
    pub(crate) context: String,
    #[serde(rename = "wrong")]
    pub(crate) cause: String,
    pub(crate) advice: String,
    #[serde(skip)]
    pub(crate) exit: Exit,
}

/// The exit codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Exit {
    /// The reader closed stdout early (`| head`), which is not a failure.
    OutputClosed = 0,
    #[default]
    Failed = 1,
    Usage = 2,
    NotReady = 3,
}

impl Failure {
    pub(crate) fn new(
        code: &str,
        context: impl Into<String>,
        cause: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            code: code.into(),
            context: context.into(),
            cause: cause.into(),
            advice: advice.into(),
            exit: Exit::Failed,
        }
    }

    /// An invalid command line.
    pub(crate) fn usage(cause: impl Into<String>) -> Self {
        Self {
            exit: Exit::Usage,
            ..Self::new(
                codes::INVALID_COMMAND_LINE,
                "read the command line",
                cause,
                "run `khactl help` for usage",
            )
        }
    }

    /// Sets the exit code for a timeout.
    pub(crate) fn not_ready(self) -> Self {
        Self {
            exit: Exit::NotReady,
            ..self
        }
    }

    /// Output that could not be written.
    pub(crate) fn unwritten(error: &std::io::Error) -> Self {
        Self {
            exit: match error.kind() {
                std::io::ErrorKind::BrokenPipe => Exit::OutputClosed,
                _ => Exit::Failed,
            },
            ..Self::new(
                codes::OUTPUT_NOT_WRITTEN,
                "print the result",
                chain(error),
                "check that the output file or pipe is writable",
            )
        }
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.exit as u8)
    }

    /// Prints to stderr, as JSON for both machine-readable formats.
    pub(crate) fn print(&self, format: Format) {
        if self.exit == Exit::OutputClosed {
            return;
        }
        let text = match format {
            Format::Table => self.to_string(),
            Format::Json | Format::Yaml => {
                serde_json::to_string(self).unwrap_or_else(|_| self.to_string())
            }
        };
        // A failure to write to stderr cannot be reported.
        let _ = writeln!(std::io::stderr(), "{text}");
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut lines = self.cause.lines();
        let first = lines.next().unwrap_or_default();
        let rest: Vec<_> = lines.collect();
        let code = code_suffix(&self.cause, &self.code);
        let mut text = String::new();
        if rest.is_empty() {
            write!(text, "error: {}: {first}{code}", self.context)?;
        } else {
            write!(text, "error: {}{code}:\n  {first}", self.context)?;
            for line in rest {
                write!(text, "\n  {line}")?;
            }
        }
        for (at, line) in self.advice.lines().enumerate() {
            let lead = if at == 0 { "try: " } else { "     " };
            write!(text, "\n  {lead}{line}")?;
        }
        f.write_str(&text)
    }
}

/// The code in parentheses, to print with `text`. Empty if `text` already shows it, as spec errors do.
pub(crate) fn code_suffix(text: &str, code: &str) -> String {
    let suffix = format!(" ({code})");
    if code.is_empty() || text.contains(suffix.as_str()) {
        String::new()
    } else {
        suffix
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_printed_once() {
        let shown = |cause: &str| Failure::new("KHA1002", "check", cause, "").to_string();
        assert_eq!(shown("bad"), "error: check: bad (KHA1002)");
        assert_eq!(shown("bad (KHA1002)."), "error: check: bad (KHA1002).");
        assert_eq!(shown("a (KHA1002)\nb"), "error: check:\n  a (KHA1002)\n  b");
        assert_eq!(shown("a (KHA1003)"), "error: check: a (KHA1003) (KHA1002)");
        assert_eq!(code_suffix("bad", ""), "");
    }
}
