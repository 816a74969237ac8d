//! The log of a component or of khad as a stream.

pub(super) mod journal;

use khactl_errors::{chain, codes};
use khactl_host::logs;
use khactl_model::component::ComponentName;
use khactl_proto::v1;
use std::pin::Pin;
use std::time::Duration;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use crate::config::Config;
use crate::error::AgentError;

/// A stream of a log's bytes.
pub(crate) type LogStream = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

const CONTEXT: &str = "read a component's log";
const AGENT: &str = "khad";
/// The number of lines if the request sets no limit.
const LINES_DEFAULT: usize = 100;
/// The maximum size of one message.
const CHUNK_BYTES: usize = 256 * 1024;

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
    let since = match request.since_ms {
        0 => None,
        // An age beyond the clock's range means no limit.
        since_ms => khactl_sys::clock::wall().checked_sub(Duration::from_millis(since_ms)),
    };
    let lines = match (request.lines, since) {
        (0, None) => LINES_DEFAULT,
        (0, Some(_)) => logs::LINES_MAX,
        (lines, _) => usize::try_from(lines).unwrap_or(logs::LINES_MAX),
    };
    // khad writes to standard error, which is the journal unless whoever started it redirected it to this file.
    let file = logs::path(&config.log_dir, name);
    if name == AGENT && !tokio::fs::try_exists(file).await.unwrap_or(false) {
        let entries = journal::Reader::start(AGENT, lines, since, request.follow)
            .map_err(|e| no_journal(&e))?;
        return Ok(Box::pin(futures::stream::try_unfold(entries, next_entry)));
    }
    // Start following before reading the tail, so that a line may be duplicated but is never lost.
    let follow = if request.follow {
        Some(logs::follow(&config.log_dir, name).map_err(|e| unreadable(&e))?)
    } else {
        None
    };
    let tail = logs::tail(&config.log_dir, name, lines, since)
        .await
        .map_err(|e| unreadable(&e))?;
    let mut text = tail.join("\n").into_bytes();
    if !text.is_empty() {
        text.push(b'\n');
    }
    let chunks: Vec<_> = text
        .chunks(CHUNK_BYTES)
        .map(|chunk| {
            Ok(v1::LogChunk {
                data: chunk.to_vec().into(),
            })
        })
        .collect();
    let tail = tokio_stream::iter(chunks);
    Ok(match follow {
        None => Box::pin(tail),
        Some(follow) => Box::pin(tail.chain(following(follow))),
    })
}

fn following(follow: logs::Follow) -> impl Stream<Item = Result<v1::LogChunk, Status>> + Send {
    futures::stream::unfold(follow, |mut follow| async move {
        let next = follow.next().await;
        let item = next
            .map(|data| v1::LogChunk { data: data.into() })
            .map_err(|error| unreadable(&error).into());
        Some((item, follow))
    })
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
