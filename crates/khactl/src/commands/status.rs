//! `khactl status`.

pub(super) mod backup;
mod page;

use std::io::Write as _;
use std::time::Duration;

use khactl_errors::{chain, codes};
use khactl_model::status::ClusterStatus;
use khactl_proto::v1::StatusRequest;

use crate::cli::{Format, StatusArgs};
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::{Output, line};
use crate::refusal::failure;
use crate::timestamp;

const WATCH_EVERY: Duration = Duration::from_secs(1);
/// ANSI sequences for redrawing the screen in place.
const HOME: &str = "\x1b[H";
const ERASE_LINE_END: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";

pub(super) async fn run(agent: &Agent, args: &StatusArgs, output: Output) -> Result<(), Failure> {
    if !args.watch {
        return show(&fetch_json(agent).await?, output);
    }
    let mut tick = tokio::time::interval(WATCH_EVERY);
    if output.is_live() {
        redraw("")?;
    }
    loop {
        tick.tick().await;
        match fetch_json(agent).await {
            Ok(json) if output.is_live() => redraw(&page_of(&json)?)?,
            Ok(json) => show(&json, output)?,
            // Keep watching: the user may be waiting for the agent to restart.
            Err(failure) if output.is_live() => redraw(&failure::render(&failure))?,
            Err(failure) => failure::print(&failure, output.format),
        }
    }
}

pub(super) async fn read(agent: &Agent) -> Result<ClusterStatus, Failure> {
    serde_json::from_str(&fetch_json(agent).await?).map_err(|e| unparsable(&e))
}

pub(super) async fn fetch_json(agent: &Agent) -> Result<String, Failure> {
    let context = "show the status";
    let call = |host: Agent| async move {
        let answer = host.connect().await?.status(StatusRequest {}).await;
        let answer = answer.map_err(|status| failure(&host, context, &status))?;
        Ok(answer.into_inner().json)
    };
    agent.read(context, call).await
}

fn show(json: &str, output: Output) -> Result<(), Failure> {
    match output.format {
        Format::Table => line(page_of(json)?.trim_end()),
        // Pass the agent's JSON through, because a newer agent may send unknown fields.
        Format::Json | Format::Yaml => {
            let value: serde_json::Value =
                serde_json::from_str(json).map_err(|e| unparsable(&e))?;
            output.show(&value, String::new)
        }
    }
}

fn page_of(json: &str) -> Result<String, Failure> {
    let status: ClusterStatus = serde_json::from_str(json).map_err(|e| unparsable(&e))?;
    Ok(page::render(&status, timestamp::now()))
}

fn redraw(page: &str) -> Result<(), Failure> {
    let mut screen = String::from(HOME);
    for text in crate::printable::printable(page).lines() {
        screen.push_str(text);
        screen.push_str(ERASE_LINE_END);
        screen.push('\n');
    }
    screen.push_str(ERASE_BELOW);
    let mut stdout = std::io::stdout().lock();
    stdout
        .write_all(screen.as_bytes())
        .and_then(|()| stdout.flush())
        .map_err(|error| failure::unwritten(&error))
}

fn unparsable(error: &serde_json::Error) -> Failure {
    Failure::new(
        codes::CLIENT_VERSION_MISMATCH,
        "read the agent's status",
        chain(error),
        "install the same version of khactl and khad",
    )
}
