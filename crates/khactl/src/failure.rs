//! Why a command failed, and how that is printed.

use std::fmt::Write as _;
use std::process::ExitCode;

use khactl_errors::{chain, codes};
use tonic::Code;

use crate::cli::Format;

pub use khactl_proto::Error as Failure;

/// The exit codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The reader closed stdout early (`| head`), which is not a failure.
    OutputClosed = 0,
    Failed = 1,
    Usage = 2,
    NotReady = 3,
}

impl Exit {
    pub(crate) fn of(failure: &Failure) -> Self {
        match failure.kind {
            Code::Ok => Self::OutputClosed,
            Code::InvalidArgument => Self::Usage,
            Code::DeadlineExceeded => Self::NotReady,
            _ => Self::Failed,
        }
    }
}

/// An invalid command line.
pub fn usage(cause: impl std::fmt::Display) -> Failure {
    Failure {
        kind: Code::InvalidArgument,
        ..Failure::new(
            codes::INVALID_COMMAND_LINE,
            "read the command line",
            cause,
            "run `khactl help` for usage",
        )
    }
}

/// Output that could not be written.
pub fn unwritten(error: &std::io::Error) -> Failure {
    let mut failure = Failure::new(
        codes::OUTPUT_NOT_WRITTEN,
        "print the result",
        chain(error),
        "check that the output file or pipe is writable",
    );
    if error.kind() == std::io::ErrorKind::BrokenPipe {
        failure.kind = Code::Ok;
    }
    failure
}

pub(crate) fn exit_code(failure: &Failure) -> ExitCode {
    ExitCode::from(Exit::of(failure) as u8)
}

/// Prints to stderr, as JSON for both machine-readable formats.
pub(crate) fn print(failure: &Failure, format: Format) {
    if Exit::of(failure) == Exit::OutputClosed {
        return;
    }
    let text = match format {
        Format::Table => render(failure),
        Format::Json | Format::Yaml => {
            serde_json::to_string(failure).unwrap_or_else(|_| render(failure))
        }
    };
    crate::output::note(&text);
}

/// The form for a terminal. `Display` is the form for a log.
pub(crate) fn render(failure: &Failure) -> String {
    let lines: Vec<_> = failure.cause.lines().collect();
    let cause = lines.join("\n  ");
    let code = code_suffix(&failure.cause, &failure.code);
    let mut text = if lines.len() > 1 {
        format!("error: {}{code}:\n  {cause}", failure.context)
    } else {
        format!("error: {}: {cause}{code}", failure.context)
    };
    for (at, line) in failure.advice.lines().enumerate() {
        let lead = if at == 0 { "try: " } else { "     " };
        let _ = write!(text, "\n  {lead}{line}");
    }
    text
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
    fn each_kind_of_failure_has_its_exit_code() {
        use std::io::ErrorKind::{BrokenPipe, StorageFull};
        let plain = || Failure::new("KHA1002", "check", "bad", "");
        for (failure, code) in [
            (unwritten(&BrokenPipe.into()), 0),
            (unwritten(&StorageFull.into()), 1),
            (plain(), 1),
            (usage("bad"), 2),
            (plain().timed_out(), 3),
        ] {
            assert_eq!(Exit::of(&failure) as u8, code, "{failure}");
        }
    }

    #[test]
    fn a_code_is_printed_once() {
        let shown = |cause: &str| render(&Failure::new("KHA1002", "check", cause, ""));
        assert_eq!(shown("bad"), "error: check: bad (KHA1002)");
        assert_eq!(shown("bad (KHA1002)."), "error: check: bad (KHA1002).");
        assert_eq!(shown("a (KHA1002)\nb"), "error: check:\n  a (KHA1002)\n  b");
        assert_eq!(shown("a (KHA1003)"), "error: check: a (KHA1003) (KHA1002)");
        assert_eq!(code_suffix("bad", ""), "");
    }
}
