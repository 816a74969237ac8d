//! Derives events from the cluster state and from a host's successive reports, and bounds their history.

use std::collections::BTreeMap;

use khactl_model::automation::Action;
use khactl_model::command::StepState;
use khactl_model::component::ComponentName;
use khactl_model::event::{self, Event};
use khactl_model::facts::{ComponentReport, ComponentState};
use khactl_model::state::{CAUSE, ClusterState, Operation, OperationState};

use crate::operation::{HOSTS, turn_steps};
use crate::redact::without_quote;

/// Per host and kind, so that a crash loop does not displace last night's failover.
const KEPT_PER_KIND: usize = 200;
const TEXT_BYTES_MAX: usize = 500;

/// Appends to a host's history.
pub fn append(history: &mut Vec<Event>, mut event: Event) {
    for text in [&mut event.message, &mut event.cause] {
        *text = crate::redact::abridged(text, TEXT_BYTES_MAX);
    }
    let same_kind = |known: &Event| known.kind == event.kind;
    if history.iter().filter(|known| same_kind(known)).count() >= KEPT_PER_KIND
        && let Some(oldest) = history.iter().position(same_kind)
    {
        history.remove(oldest);
    }
    history.push(event);
}

/// The events that the replicated state holds: operations, revisions of the spec and the audit trail.
pub fn of_state(state: &ClusterState) -> Vec<Event> {
    let changes = state.specs.iter().map(|spec| Event {
        actor: spec.actor.clone(),
        ..Event::new(
            spec.at_ms,
            "",
            event::CHANGE,
            format!("revision {} of the spec was applied", spec.revision),
        )
    });
    let writes = state.audit.iter().map(|entry| Event {
        actor: entry.actor.clone(),
        ..Event::new(
            entry.at_ms,
            "",
            event::WRITE,
            format!("{}: {}", described(&entry.action), entry.outcome),
        )
    });
    let operations = state
        .operations
        .iter()
        .flat_map(|(id, operation)| of_operation(*id, operation));
    let turns = state.operations.iter();
    let turns = turns.flat_map(|(id, operation)| of_turns(state, *id, operation));
    changes
        .chain(writes)
        .chain(turns)
        .chain(operations)
        .collect()
}

/// The end of each host's last turn in a reboot or a node rollout.
fn of_turns(state: &ClusterState, id: u64, operation: &Operation) -> Vec<Event> {
    let steps = turn_steps(state, id, operation).into_iter();
    let ended = steps.filter(|step| step.state != StepState::Started);
    let events = ended.map(|step| {
        let (work, host) = (&step.name, &step.text);
        let outcome = match step.state {
            StepState::Finished => "finished",
            _ => "was not completed",
        };
        let message = format!("{work} of {host} {outcome} (operation {id})");
        Event {
            actor: operation.actor.clone(),
            ..Event::new(step.changed_at_ms, host, event::OPERATION, message)
        }
    });
    events.collect()
}

/// An audit entry's action for display. Its stored text is replicated state, which all khactl versions must write alike.
fn described(action: &str) -> String {
    const WORDING: [(&str, &str); 4] = [
        (", arguments too", ", including component arguments"),
        (", files too", ", including files"),
        ("take the arguments back", "roll back the arguments"),
        (" goes on alone", " is recovered as the only member"),
    ];
    let reword = |text: String, (stored, shown): &(&str, &str)| text.replacen(stored, shown, 1);
    WORDING.iter().fold(action.to_owned(), reword)
}

fn of_operation(id: u64, operation: &Operation) -> Vec<Event> {
    let of = operation
        .component()
        .map(|name| format!(" of {name}"))
        .unwrap_or_default();
    let event = |at_ms, what: &str, cause: &str| Event {
        actor: operation.actor.clone(),
        cause: without_quote(cause).to_owned(),
        ..Event::new(
            at_ms,
            &operation.host_name,
            event::OPERATION,
            format!("{}{of} {what} (operation {id})", operation.kind.as_str()),
        )
    };
    let hosts = operation.params.get(HOSTS).map(|names| {
        let text = format!("for {}", names.replace(',', ", "));
        crate::redact::abridged(&text, TEXT_BYTES_MAX)
    });
    let cause = operation.params.get(CAUSE).or(hosts.as_ref());
    let mut events = vec![event(
        operation.started_at_ms,
        "started",
        cause.map_or("", String::as_str),
    )];
    if let Some(last) = operation.steps.iter().max_by_key(|step| step.changed_at_ms) {
        let ended = match operation.state {
            OperationState::Running => return events,
            OperationState::Done => event(last.changed_at_ms, "finished", ""),
            OperationState::Failed => event(last.changed_at_ms, "failed", &last.text),
        };
        events.push(Event {
            duration_ms: u64::try_from(last.changed_at_ms - operation.started_at_ms).ok(),
            ..ended
        });
    }
    events
}

/// The event for a VIP move, with its cause and downtime. `silent_ms` is the time since the previous holder's last message. A release is
/// such a message, so the move follows it within milliseconds. Only the previous holder knows whether it released the VIP in a planned
/// handover or because its lease had lapsed.
pub fn takeover(
    at_ms: i64,
    host: &str,
    previous: Option<&str>,
    silent_ms: u32,
    lease_ms: u32,
) -> Event {
    let moved = |from| {
        Event::new(
            at_ms,
            host,
            event::VIP_ACQUIRED,
            format!("the VIP moved from {from} to {host}"),
        )
    };
    let acquired = Event::new(
        at_ms,
        host,
        event::VIP_ACQUIRED,
        format!("{host} acquired the VIP"),
    );
    let duration_ms = Some(silent_ms.into());
    let action = Action::TakeOverVip.rule().name.to_owned();
    match previous {
        None => Event {
            cause: "no host held it".to_owned(),
            ..acquired
        },
        Some(from) if from == host => Event {
            cause: "its own lease had expired".to_owned(),
            action,
            ..acquired
        },
        Some(from) if silent_ms >= lease_ms / 2 => Event {
            cause: format!("{from} stopped responding"),
            action,
            duration_ms,
            ..moved(from)
        },
        Some(from) => Event {
            cause: format!(
                "{from} released it; its {} event has the cause",
                event::VIP_RELEASED
            ),
            ..moved(from)
        },
    }
}

/// What is remembered of a host's components between two reports.
#[derive(Debug, Default)]
pub struct Components(BTreeMap<ComponentName, Seen>);

#[derive(Debug)]
struct Seen {
    exits: u32,
    was_ready: bool,
    /// When the component became unready, and why.
    unready: Option<(i64, String)>,
}

impl Components {
    /// The exits and recoveries since the last report.
    pub fn observe(&mut self, host: &str, reports: &[ComponentReport], now_ms: i64) -> Vec<Event> {
        let mut events = Vec::new();
        for report in reports {
            let (name, exits) = (report.name, report.unexpected_exits.ends);
            let seen = self.0.entry(name).or_insert(Seen {
                exits,
                was_ready: false,
                unready: None,
            });
            if std::mem::replace(&mut seen.exits, exits) < exits {
                let probable = report.crash.as_ref().and_then(|crash| crash.cause.as_ref());
                let cause = probable.map_or_else(
                    || report.unexpected_exits.last.clone(),
                    |cause| format!("{}: {}", report.unexpected_exits.last, cause.text),
                );
                let cause = without_quote(&cause).to_owned();
                seen.unready = Some((
                    seen.unready
                        .as_ref()
                        .map_or(now_ms, |(since_ms, _)| *since_ms),
                    cause.clone(),
                ));
                events.push(Event {
                    cause,
                    ..Event::new(
                        now_ms,
                        host,
                        event::COMPONENT_EXITED,
                        format!("{name} exited unexpectedly"),
                    )
                });
            }
            if report.state == ComponentState::Ready {
                seen.was_ready = true;
                events.extend(seen.unready.take().map(|(since_ms, cause)| Event {
                    cause,
                    duration_ms: u64::try_from(now_ms - since_ms).ok(),
                    ..Event::new(
                        now_ms,
                        host,
                        event::COMPONENT_READY,
                        format!("{name} is ready again"),
                    )
                }));
            } else if seen.was_ready {
                seen.unready
                    .get_or_insert_with(|| (now_ms, without_quote(&report.detail).to_owned()));
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use khactl_model::facts::UnexpectedExits;

    use super::*;

    #[test]
    fn a_flood_of_one_kind_displaces_only_that_kind() {
        let mut history = vec![Event::new(0, "cp1", event::VIP_ACQUIRED, "")];
        for at_ms in 1..1_000 {
            append(
                &mut history,
                Event::new(at_ms, "cp1", event::COMPONENT_EXITED, "éé ".repeat(999)),
            );
        }
        assert_eq!(history.len(), 1 + KEPT_PER_KIND);
        assert_eq!((history[0].at_ms, history[1].at_ms), (0, 800));
        assert_eq!(
            history[1].message,
            "éé ".repeat(49) + "éé… " + &"éé ".repeat(49)
        );
    }

    #[test]
    fn a_takeover_distinguishes_a_lost_holder_from_one_that_released_the_vip() {
        let lost = takeover(0, "cp2", Some("cp1"), 240, 250);
        assert_eq!(
            (lost.cause.as_str(), lost.duration_ms),
            ("cp1 stopped responding", Some(240))
        );
        assert_eq!(
            takeover(0, "cp2", Some("cp1"), 2, 250).cause,
            "cp1 released it; its vip-released event has the cause"
        );
    }

    #[test]
    fn an_exit_is_reported_once_and_the_recovery_with_its_duration() {
        let mut components = Components::default();
        let mut observe = |state, ends, now_ms| {
            let unexpected_exits = UnexpectedExits {
                ends,
                last: "signal 9".into(),
            };
            let report = ComponentReport {
                name: ComponentName::Etcd,
                state,
                detail: "/bin/check: exit status: 1: its output".into(),
                pid: None,
                quick_exits: 0,
                ran_ms: 0,
                crash: None,
                unexpected_exits,
            };
            let events = components.observe("cp1", &[report], now_ms).into_iter();
            events
                .map(|event| (event.kind, event.cause, event.duration_ms))
                .collect::<Vec<_>>()
        };
        assert_eq!(observe(ComponentState::Starting, 4, 0), []);
        assert_eq!(observe(ComponentState::Ready, 4, 10), []);
        assert_eq!(
            observe(ComponentState::Starting, 5, 20),
            [(event::COMPONENT_EXITED.into(), "signal 9".into(), None)]
        );
        assert_eq!(observe(ComponentState::Starting, 5, 30), []);
        assert_eq!(
            observe(ComponentState::Ready, 5, 50),
            [(event::COMPONENT_READY.into(), "signal 9".into(), Some(30))]
        );
        assert_eq!(observe(ComponentState::Starting, 5, 60), []);
        assert_eq!(
            observe(ComponentState::Ready, 5, 70)[0].1,
            "/bin/check: exit status: 1"
        );
    }
}
