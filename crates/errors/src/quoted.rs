//! Marks text from another program, which only admins may see.

use std::fmt;
use std::net::SocketAddr;
use std::process::ExitStatus;

/// A log line, a command's output or an API error. It always prints a [`Phrase`] first, after which redaction drops the rest of the
/// message, so put it last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quoted(String);

impl Quoted {
    /// Prints as `phrase: text`.
    pub fn new(phrase: Phrase<'_>, text: impl fmt::Display) -> Self {
        Self(format!("{phrase}: {text}"))
    }

    /// Prints the lines below the phrase. Not for logs, which are redacted line by line.
    pub fn lines(phrase: Phrase<'_>, lines: &[String]) -> Self {
        Self(phrase.to_string()).with_lines(lines)
    }

    /// Continues the quotation on further lines.
    #[must_use]
    pub fn with_lines(mut self, lines: &[String]) -> Self {
        self.0
            .extend(lines.iter().flat_map(|line| ["\n", line.as_str()]));
        self
    }
}

impl fmt::Display for Quoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The words that introduce a quotation. The set and its wording are frozen, because released agents redact what newer ones report.
#[derive(Debug, Clone, Copy)]
pub enum Phrase<'a> {
    /// Before the output of a command that failed.
    Exit(ExitStatus),
    /// Before the body of an HTTP response.
    Response {
        path: &'a str,
        address: SocketAddr,
        status: u16,
        reason: Option<&'static str>,
    },
    NotReady {
        seconds: u64,
    },
    PortInUseBy(&'a str),
    LeaseLost,
    SigningCa,
    PortInUse,
    CertificateInvalid,
    DiskUnwritable,
    QuotaReached,
    FlagRejected,
    EtcdUnreachable,
    OutOfMemory,
    FileUnreadable,
    DataDamaged,
    CommandPrinted,
    WritesRejected,
    RotationFailed,
    Retrying,
    NotRewritten,
}

impl fmt::Display for Phrase<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fixed = match self {
            Self::Exit(status) => return write!(f, "{status}"),
            Self::Response {
                path,
                address,
                status,
                reason,
            } => {
                let reason = reason.unwrap_or("<unknown status code>");
                return write!(f, "GET {path} at {address}: {status} {reason}");
            }
            Self::NotReady { seconds } => return write!(f, "failed: not ready after {seconds} s"),
            Self::PortInUseBy(owner) => return write!(f, "{} by {owner}", Self::PortInUse),
            Self::LeaseLost => "it lost its Lease",
            Self::SigningCa => "its signing CA file does not hold exactly one certificate",
            Self::PortInUse => "its port is in use",
            Self::CertificateInvalid => "a certificate has expired or is not yet valid",
            Self::DiskUnwritable => "a disk is full or not writable",
            Self::QuotaReached => {
                "etcd's database has reached its quota, regardless of free disk space"
            }
            Self::FlagRejected => "it rejects a flag or a flag's value",
            Self::EtcdUnreachable => "etcd is not reachable",
            Self::OutOfMemory => "it ran out of memory",
            Self::FileUnreadable => "a file is missing or not readable",
            Self::DataDamaged => "it keeps exiting because of its data",
            Self::CommandPrinted => "the command printed",
            Self::WritesRejected => "the Kubernetes API does not accept writes",
            Self::RotationFailed => "has failed, and no key was dropped",
            Self::Retrying => "retrying",
            Self::NotRewritten => "cannot be rewritten",
        };
        f.write_str(fixed)
    }
}
