//! Errors of decoding a log entry.

use khactl_model::state::SUPPORTED_LEVEL;

use super::ENTRY_VERSION;

/// Why bytes are not a log entry that this agent can apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// Not a protobuf message of that form.
    #[error("reading a log entry: it is not a khactl entry; the log may be damaged")]
    Malformed(#[source] prost::DecodeError),
    /// Written by a newer agent.
    #[error(
        "reading a log entry: it has version {found}, and this khad reads up to {ENTRY_VERSION}; upgrade khad on this host"
    )]
    Version { found: u32 },
    /// No command that this agent knows.
    #[error(
        "reading a log entry: it contains a command that this khad does not know; upgrade khad on this host"
    )]
    Unknown,
    /// Raises the feature level above what this agent supports.
    #[error(
        "reading a log entry: it raises the feature level to {found}, and this khad supports up \
         to {SUPPORTED_LEVEL}; upgrade khad on this host"
    )]
    Level { found: u32 },
    /// A field has an invalid value.
    #[error("reading a log entry: field {field} has the invalid value `{value}`")]
    Field { field: &'static str, value: String },
}

pub(super) fn field<T>(
    field: &'static str,
    value: &str,
    parsed: Option<T>,
) -> Result<T, EntryError> {
    parsed.ok_or_else(|| EntryError::Field {
        field,
        value: value.to_owned(),
    })
}
