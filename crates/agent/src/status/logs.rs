//! The log of a component or of khad as a stream.

pub(super) mod journal;

use khactl_errors::{chain, codes};
use khactl_host::logs;
use khactl_model::component::ComponentName;
use khactl_proto::v1;
use std::pin::Pin;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use crate::config::Config;
use crate::error::AgentError;

/// A stream of a log's bytes.
pub(crate) type LogStream = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

const CONTEXT: &str = "read a component's log";
const AGENT: &str = "khad";

/// Reads a log on this host.
///
/// # Errors
/// An unknown component, or a log that cannot be read.
pub(crate) async fn read(
    config: &Config,
    request: &v1::LogsRequest,
) -> Result<LogStream, AgentError> {
    let component = ComponentName::parse(&request.component).map(ComponentName::as_str);
    let Some(name) = component.or((request.component == AGENT).then_some(AGENT)) else {
        return Err(AgentError::new(
            codes::COMPONENT_UNKNOWN,
            CONTEXT,
            format!("there is no component `{}`", request.component),
            format!(
                "use one of {}, {AGENT}",
                ComponentName::ALL.map(ComponentName::as_str).join(", ")
            ),
        ));
    };
    let wanted = logs::Selection::new(request.lines, request.since_ms, request.follow);
    // khad writes to standard error, which is the journal unless whoever started it redirected it to this file.
    let file = logs::path(&config.log_dir, name);
    if name == AGENT && !tokio::fs::try_exists(file).await.unwrap_or(false) {
        let entries = journal::Reader::start(AGENT, wanted.lines, wanted.since, wanted.follow)
            .map_err(|e| no_journal(&e))?;
        return Ok(Box::pin(futures::stream::try_unfold(entries, next_entry)));
    }
    let chunks = wanted
        .read(&config.log_dir, name)
        .await
        .map_err(|e| unreadable(&e))?;
    Ok(Box::pin(chunks.map(|chunk| {
        Ok(v1::LogChunk {
            data: chunk.map_err(|e| unreadable(&e))?.into(),
        })
    })))
}

async fn next_entry(
    mut entries: journal::Reader,
) -> Result<Option<(v1::LogChunk, journal::Reader)>, Status> {
    let line = entries.next_line().await.map_err(|e| no_journal(&e))?;
    Ok(line.map(|line| {
        let data = line.into_bytes().into();
        (v1::LogChunk { data }, entries)
    }))
}

fn no_journal(error: &std::io::Error) -> AgentError {
    AgentError::new(
        codes::LOG_UNREADABLE,
        "read khad's log",
        format!("journalctl: {error}"),
        "run `journalctl -u khad` on that host; without systemd, append khad's standard error to /var/log/khactl/khad.log",
    )
}

fn unreadable(error: &khactl_host::HostError) -> AgentError {
    AgentError::new(
        codes::LOG_UNREADABLE,
        CONTEXT,
        chain(error),
        "a component that has never been started here has no log",
    )
}
