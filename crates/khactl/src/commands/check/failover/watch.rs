//! `--watch`: reports each outage. One begins with a failed attempt, and is over when every client is served after the last one.

use khactl_measure::{Sample, micros, now_us};

use super::clients::CONNECT_TIMEOUT;
use super::history;
use super::session::{Session, say};
use crate::commands::outage::{Event, ms};
use crate::failure::Failure;
use crate::timestamp;

pub(super) async fn run(session: &mut Session<'_>) -> Result<(), Failure> {
    let (clients, args) = (session.clients, session.args);
    say(&format!(
        "the API responds at {}; cause the failure now, and press Ctrl-C for the report",
        clients.address
    ));
    let slowest = args.request_timeout.max(CONNECT_TIMEOUT);
    // What happened before this time was reported, or was no outage.
    let mut from_us = now_us();
    let end_us = from_us.saturating_add(args.duration.map_or(u64::MAX, micros));
    // The name of the outage in progress.
    let mut open: Option<String> = None;
    while session.pause().await.is_ok() && now_us() < end_us {
        let mut samples = clients.samples.borrow_mut();
        let last_failed: Option<Sample> = history::failures(&samples, from_us).next().cloned();
        let Some(failed) = last_failed else {
            // Keep what a pending attempt needs if it fails, and the successes before that.
            let margin_us = micros(slowest.saturating_mul(2));
            let quiet_us = now_us().saturating_sub(margin_us);
            if history::stall(&samples, from_us, now_us(), slowest).is_none() {
                from_us = from_us.max(quiet_us);
                samples.retain(|sample| sample.done_us().saturating_add(margin_us) >= from_us);
            }
            continue;
        };
        if open.is_none() {
            say(&history::describe(&failed));
            let time = timestamp::show(timestamp::now().as_millisecond());
            open = Some(format!("outage at {time}"));
        }
        // A lost connection fails only when it times out.
        let is_over = now_us() > failed.done_us().saturating_add(micros(CONNECT_TIMEOUT))
            && history::is_served(&samples, failed.done_us());
        if let Some(name) = open.take_if(|_| is_over) {
            let to_us = now_us();
            let event = history::event(&samples, name, from_us, to_us);
            say(&recovery(&event));
            session.events.push(event);
            from_us = to_us;
        }
    }
    let samples = clients.samples.borrow();
    let Some(name) = open else {
        return Ok(());
    };
    session
        .events
        .push(history::event(&samples, name, from_us, now_us()));
    match history::stall(&samples, from_us, now_us(), slowest) {
        Some(stall) => Err(history::too_long(&format!(
            "the last outage has not ended: {}",
            stall.cause
        ))),
        None => Ok(()),
    }
}

fn recovery(event: &Event) -> String {
    let vip = if event.connects.failed == 0 {
        "stayed reachable".to_owned()
    } else {
        format!("was unreachable for {}", ms(event.connects.gap_us))
    };
    format!(
        "the API responds again after {}; the VIP {vip}",
        ms(history::longest_us(event))
    )
}
