//! A running measurement: waits for the clients, notices an interruption, and collects the events.

use std::time::Duration;

use khactl_errors::{chain, codes};
use khactl_measure::now_us;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::clients::{self, Clients};
use super::history::{self, Stall};
use super::{CONTEXT, FailoverArgs};
use crate::commands::outage::Event;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Session<'a> {
    pub(super) clients: &'a Clients,
    pub(super) args: &'a FailoverArgs,
    pub(super) events: Vec<Event>,
    signals: [Signal; 3],
}

impl<'a> Session<'a> {
    /// From now on, a signal no longer ends the process, so that it can move the VIP back and clean up.
    pub(super) fn new(clients: &'a Clients, args: &'a FailoverArgs) -> Result<Self, Failure> {
        let catch = |kind: SignalKind| {
            signal(kind).map_err(|error| {
                let advice = "check whether this machine is out of file descriptors";
                Failure::new(codes::RUNTIME_NOT_STARTED, CONTEXT, chain(&error), advice)
            })
        };
        Ok(Self {
            clients,
            args,
            events: Vec::new(),
            signals: [
                catch(SignalKind::interrupt())?,
                catch(SignalKind::terminate())?,
                catch(SignalKind::hangup())?,
            ],
        })
    }

    /// Lets the clients run for a moment. Fails if a signal has arrived since the last call.
    pub(super) async fn pause(&mut self) -> Result<(), Failure> {
        let [interrupt, terminate, hangup] = &mut self.signals;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => return Ok(()),
        }
        Err(Failure::new(
            codes::FAILOVER_INTERRUPTED,
            CONTEXT,
            "the check was interrupted",
            "run it again",
        ))
    }

    /// Waits until every client is served, or returns the one that has stalled. Earlier attempts do not count.
    pub(super) async fn await_service(&mut self) -> Result<Option<Stall>, Failure> {
        let from_us = now_us();
        loop {
            self.pause().await?;
            let samples = self.clients.samples.borrow();
            let stall = history::stall(&samples, from_us, now_us(), self.args.max_outage);
            if stall.is_some() || history::is_served(&samples, from_us) {
                return Ok(stall);
            }
        }
    }

    pub(super) async fn await_first_answers(&mut self) -> Result<(), Failure> {
        let server = self.clients.address.to_string();
        match self.await_service().await? {
            Some(stall) => Err(clients::unusable(&server, &stall.cause)),
            None => Ok(()),
        }
    }
}

/// Prints progress. A closed stderr must not keep the VIP from being moved back.
pub(super) fn say(text: &str) {
    crate::output::note(text);
}
