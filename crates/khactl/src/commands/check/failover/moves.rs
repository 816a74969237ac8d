//! Moves the VIP along its route, and back to its first holder whatever happens on the way.

use std::time::Duration;

use khactl_errors::codes;
use khactl_measure::{SampleKind, micros, now_us};
use khactl_proto::v1::TransferRequest;

use super::clients::CONNECT_TIMEOUT;
use super::route::Route;
use super::session::{Session, say};
use super::{CONTEXT, history};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::{refusal, timespan};

const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a failed move back is repeated.
const RETURN_WITHIN: Duration = Duration::from_secs(30);
const RETURN_PAUSE: Duration = Duration::from_secs(1);
/// How often a member is measured if the VIP leaves it meanwhile. After a failback, the leader waits five seconds before the next.
const VISITS_MAX: usize = 2;

pub(super) async fn run(
    session: &mut Session<'_>,
    agent: &Agent,
    route: &Route,
) -> Result<(), Failure> {
    let home = &route.home;
    // This moves nothing. It shows that the caller may transfer the VIP.
    transfer(agent, home).await?;
    let mut windows = Vec::new();
    let mut outcome = Ok(());
    for host in route.stops.iter().chain([home]) {
        say(&format!("moving the VIP to {host}"));
        let from_us = now_us();
        outcome = visit(session, agent, host).await;
        windows.push((format!("move to {host}"), from_us, now_us()));
        if outcome.is_err() {
            break;
        }
    }
    if let Err(failure) = outcome {
        outcome = Err(move_back(agent, home, failure).await);
    }
    // A connection that the last move lost is counted only when it times out.
    tokio::time::sleep(CONNECT_TIMEOUT).await;
    let samples = session.clients.samples.borrow();
    for (name, from_us, to_us) in windows {
        session
            .events
            .push(history::event(&samples, name, from_us, to_us));
    }
    outcome
}

async fn visit(session: &mut Session<'_>, agent: &Agent, host: &str) -> Result<(), Failure> {
    transfer(agent, host).await?;
    for _ in 0..VISITS_MAX {
        if let Some(stall) = session.await_service().await? {
            let cause = format!(
                "{host} took the VIP, but {} did not serve this machine for {} ({})",
                session.clients.address,
                timespan::show(session.args.max_outage),
                stall.cause
            );
            return Err(if stall.kind == SampleKind::Connect {
                not_followed(host, &cause)
            } else {
                history::too_long(&cause)
            });
        }
        // The answers count only if this member still holds the VIP. The status could be older than a failback.
        if !transfer(agent, host).await? {
            return Ok(());
        }
    }
    Err(Failure::new(
        codes::FAILOVER_VIP_LEFT,
        CONTEXT,
        format!("the VIP left {host} before this machine was served there"),
        "`khactl events` shows why; if vip.failback is on, turn it off for the check",
    ))
}

fn not_followed(host: &str, cause: &str) -> Failure {
    Failure::new(
        codes::FAILOVER_NOT_FOLLOWED,
        CONTEXT,
        cause,
        format!(
            "look for a static ARP entry for the VIP on this machine (`ip neighbor`) or on its router\n\
             let the switch or hypervisor accept gratuitous ARP and the VIP from {host}, and check that host's firewall\n\
             if a route or a provider's API moves the VIP, check that it does, or raise --max-outage"
        ),
    )
}

/// Returns `failure` with a line that says where the VIP is.
async fn move_back(agent: &Agent, home: &str, mut failure: Failure) -> Failure {
    say(&format!("moving the VIP back to {home}"));
    let deadline_us = now_us().saturating_add(micros(RETURN_WITHIN));
    while let Err(refused) = transfer(agent, home).await {
        if now_us() >= deadline_us {
            return Failure::new(
                codes::FAILOVER_VIP_NOT_RETURNED,
                CONTEXT,
                format!(
                    "{}\nthe VIP could not be moved back to {home}: {}",
                    failure.cause, refused.cause
                ),
                format!(
                    "run `khactl vip transfer {home}` on a member\n{}",
                    failure.advice
                ),
            );
        }
        tokio::time::sleep(RETURN_PAUSE).await;
    }
    failure.cause = format!("{}\nthe VIP is back on {home}", failure.cause);
    failure
}

/// Returns whether the VIP had to move. A signal does not cancel the call, which could then overtake the move back.
async fn transfer(agent: &Agent, host: &str) -> Result<bool, Failure> {
    let context = "transfer the VIP";
    let mut client = Box::pin(agent.connect()).await?;
    let call = Box::pin(client.transfer_vip(TransferRequest {
        host: host.to_owned(),
    }));
    let answer = tokio::time::timeout(TRANSFER_TIMEOUT, call)
        .await
        .map_err(|_| {
            let cause = format!("no response within {}", timespan::show(TRANSFER_TIMEOUT));
            let advice = "`khactl status` shows the current VIP holder";
            Failure::new(codes::TRANSFER_TIMED_OUT, context, cause, advice).timed_out()
        })?;
    let answer = answer.map_err(|status| refusal::failure(agent, context, &status))?;
    Ok(answer.into_inner().moved)
}
