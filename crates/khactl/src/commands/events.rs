//! `khactl events`.

use std::collections::BTreeSet;
use std::time::Duration;

use khactl_model::event::{Event, History};
use khactl_proto::v1::EventsRequest;

use crate::cli::{EventsArgs, Format};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, line, warn};
use crate::refusal::{failure, parse};
use crate::{timespan, timestamp};

const CONTEXT: &str = "list the events";
const DEFAULT_LIMIT: u32 = 100;
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The limit of each poll with `--follow`. An event is shown if it is among this many newest when its host first answers.
const FOLLOWED: u32 = 500;

pub(super) async fn run(agent: &Agent, args: &EventsArgs, output: Output) -> Result<(), Failure> {
    let age_ms = args
        .since
        .map(|since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX));
    let mut request = EventsRequest {
        audit: args.audit,
        since_ms: age_ms.map_or(0, |age_ms| {
            timestamp::now().as_millisecond().saturating_sub(age_ms)
        }),
        limit: args.limit.unwrap_or(if args.since.is_some() {
            0
        } else {
            DEFAULT_LIMIT
        }),
    };
    let mut client = agent.monitoring().await?;
    let (mut seen, mut unreachable) = (BTreeSet::new(), Vec::new());
    loop {
        let answer = client
            .events(request)
            .await
            .map_err(|status| failure(agent, CONTEXT, &status))?;
        let history: History = parse(CONTEXT, &answer.get_ref().json)?;
        if history.unreachable != unreachable && !history.unreachable.is_empty() {
            warn(&format!(
                "no answer from {}: the events recorded there are missing",
                history.unreachable.join(", ")
            ));
        }
        if !args.follow {
            let lines = || {
                history
                    .events
                    .iter()
                    .map(describe)
                    .collect::<Vec<_>>()
                    .join("\n")
            };
            return output.show(&history, || {
                if history.events.is_empty() {
                    "no events".to_owned()
                } else {
                    lines()
                }
            });
        }
        if let Some(oldest) = history.events.first() {
            request.since_ms = request
                .since_ms
                .max(if seen.is_empty() { oldest.at_ms } else { 0 });
        }
        for event in history.events {
            if !seen.contains(&event) {
                // A line of JSON is a YAML document too.
                let json = || serde_json::to_string(&event).unwrap_or_default();
                line(&match output.format {
                    Format::Table => describe(&event),
                    Format::Json => json(),
                    Format::Yaml => format!("--- {}", json()),
                })?;
                seen.insert(event);
            }
        }
        while seen.len() > 4 * FOLLOWED as usize {
            request.since_ms = seen.pop_first().map_or(0, |oldest| oldest.at_ms + 1);
        }
        (request.limit, unreachable) = (FOLLOWED, history.unreachable);
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// One line, without control characters from logs.
fn describe(event: &Event) -> String {
    let details = [
        ("cause", event.cause.clone()),
        ("by", event.actor.clone()),
        (
            "took",
            event
                .duration_ms
                .map(|ms| timespan::show(Duration::from_millis(ms)))
                .unwrap_or_default(),
        ),
    ];
    let details = details
        .iter()
        .filter(|(_, text)| !text.is_empty())
        .map(|(label, text)| format!("{label}: {text}"));
    let text = std::iter::once(event.message.clone())
        .chain(details)
        .collect::<Vec<_>>()
        .join("; ");
    let host = if event.host.is_empty() {
        "-"
    } else {
        &event.host
    };
    format!(
        "{}  {host:8}  {:16}  {text}",
        timestamp::show(event.at_ms),
        event.kind
    )
    .replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_with_its_cause_and_duration() {
        let event = Event {
            cause: "two\nlines\x1b".into(),
            duration_ms: Some(240),
            ..Event::new(0, "cp2", "vip-acquired", "moved")
        };
        assert_eq!(
            describe(&event),
            "1970-01-01T00:00:00Z  cp2       vip-acquired      moved; cause: two lines ; took: 240 ms"
        );
    }
}
