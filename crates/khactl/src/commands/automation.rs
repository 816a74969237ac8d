//! `khactl automation`.

use khactl_model::automation::{HostState, Overview};
use khactl_proto::v1::{AutomationRequest, PauseAutomationRequest};

use crate::cli::AutomationCommand;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, table, warn};
use crate::refusal::{failure, parse};
use crate::timestamp;

pub(super) async fn run(
    agent: &Agent,
    command: Option<AutomationCommand>,
    output: Output,
) -> Result<(), Failure> {
    let overview = match command {
        Some(command) => change(agent, command).await?,
        None => read(agent).await?,
    };
    output.show(&overview, || match command {
        Some(_) => headline(&overview),
        None => page(&overview),
    })?;
    for warning in warnings(&overview) {
        warn(&warning);
    }
    Ok(())
}

async fn read(agent: &Agent) -> Result<Overview, Failure> {
    const CONTEXT: &str = "show the automation";
    let call = |host: Agent| async move {
        let answer = host
            .monitoring()
            .await?
            .automation(AutomationRequest {})
            .await;
        answer.map_err(|status| failure(&host, CONTEXT, &status))
    };
    parse(CONTEXT, &agent.read(CONTEXT, call).await?.get_ref().json)
}

async fn change(agent: &Agent, command: AutomationCommand) -> Result<Overview, Failure> {
    let mut client = agent.monitoring().await?;
    let (context, answer) = match command {
        AutomationCommand::Pause { duration } => {
            let duration_ms = duration.as_millis().try_into().unwrap_or(i64::MAX);
            let request = PauseAutomationRequest { duration_ms };
            (
                "pause the automation",
                client.pause_automation(request).await,
            )
        }
        AutomationCommand::Resume => (
            "resume the automation",
            client.resume_automation(AutomationRequest {}).await,
        ),
    };
    let answer = answer.map_err(|status| failure(agent, context, &status))?;
    parse(context, &answer.get_ref().json)
}

fn names(hosts: &[HostState], matches: impl Fn(&HostState) -> bool) -> String {
    let matching = hosts.iter().filter(|host| matches(host));
    matching
        .map(|host| host.name.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

fn headline(overview: &Overview) -> String {
    let members = |state: &str| names(&overview.members, |host| host.state == state);
    match overview.paused_until_ms {
        Some(until_ms) => format!(
            "the automation is paused on {} until {}, by {}",
            members(HostState::PAUSED),
            timestamp::show(until_ms),
            overview.actor
        ),
        None if overview.awaits_feature_level => {
            "the automation is paused until khad has raised the feature level; \
             `khactl status` shows what that waits for"
                .to_owned()
        }
        None => format!("the automation is active on {}", members(HostState::ACTIVE)),
    }
}

/// Names the hosts for which the headline may not hold.
fn warnings(overview: &Overview) -> Vec<String> {
    let members = |state: &str| names(&overview.members, |host| host.state == state);
    let mut groups = if overview.paused_until_ms.is_some() {
        vec![
            (
                "these members do not answer, and may still act",
                members(HostState::UNREACHABLE),
            ),
            (
                "these members are not paused; check their clocks",
                members(HostState::ACTIVE),
            ),
            (
                "these nodes have not confirmed the pause, and may still act",
                names(&overview.nodes, |node| node.state != HostState::PAUSED),
            ),
        ]
    } else {
        vec![
            (
                "these members do not answer, and may be paused",
                members(HostState::UNREACHABLE),
            ),
            (
                "these members are still paused; check their clocks",
                members(HostState::PAUSED),
            ),
        ]
    };
    groups.push((
        "these members have not saved the last pause or resume; check their disks",
        names(&overview.members, |host| host.unsaved),
    ));
    groups.retain(|(_, hosts)| !hosts.is_empty());
    let mut all: Vec<_> = groups
        .iter()
        .map(|(text, hosts)| format!("{text}: {hosts}"))
        .collect();
    if !overview.replicated {
        all.push("the last pause or resume is not in the cluster state yet, so only the members that were reached know of it".to_owned());
    }
    all
}

fn page(overview: &Overview) -> String {
    let actions = overview
        .actions
        .iter()
        .map(|action| row(&[&action.name, &action.class, &action.state, &action.switch]));
    let recent = overview.recent.iter().map(|event| {
        let time = timestamp::show(event.at_ms);
        row(&[
            &time,
            &event.host,
            &event.action,
            &event.message,
            &event.cause,
        ])
    });
    let held = overview
        .members
        .iter()
        .chain(&overview.nodes)
        .flat_map(|host| {
            host.held_back.iter().map(move |held| {
                row(&[
                    &held.action,
                    &host.name,
                    &held.subject,
                    &held.reason,
                    &held.evidence,
                ])
            })
        });
    let section = |header: &[&str], rows: Vec<Vec<String>>, empty: &str| {
        if rows.is_empty() {
            empty.to_owned()
        } else {
            table(header, rows)
        }
    };
    [
        table(&["ACTION", "CLASS", "STATE", "SWITCH"], actions),
        section(
            &["TAKEN AT", "HOST", "ACTION", "RESULT", "EVIDENCE"],
            recent.collect(),
            "no action was recorded in the last 24 hours",
        ),
        section(
            &["HELD BACK", "HOST", "SUBJECT", "REASON", "EVIDENCE"],
            held.collect(),
            "no action is held back",
        ),
        headline(overview),
    ]
    .join("\n\n")
}

/// Drops control characters, because nodes supply some of the text.
fn row(cells: &[&str]) -> Vec<String> {
    let shown = |cell: &&str| {
        if cell.is_empty() {
            "-".to_owned()
        } else {
            cell.replace(char::is_control, " ")
        }
    };
    cells.iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use khactl_model::automation::HeldBack;

    use super::*;

    #[test]
    fn the_automation_is_not_called_active_before_the_raise() {
        let overview = Overview {
            awaits_feature_level: true,
            ..Overview::default()
        };
        assert!(headline(&overview).contains("paused until khad has raised"));
    }

    #[test]
    fn a_partial_pause_names_every_host_that_may_still_act() {
        let held = HeldBack {
            action: "move-vip".into(),
            evidence: "slow\ndisk".into(),
            ..HeldBack::default()
        };
        let overview = Overview {
            paused_until_ms: Some(0),
            replicated: true,
            members: vec![
                HostState::new("cp1", HostState::PAUSED, vec![held]),
                HostState::new("cp2", HostState::UNREACHABLE, Vec::new()),
                HostState::new("cp3", HostState::ACTIVE, Vec::new()),
            ],
            nodes: vec![HostState::new("w1", HostState::UNCONFIRMED, Vec::new())],
            ..Overview::default()
        };
        let warned = warnings(&overview);
        let named: Vec<_> = warned
            .iter()
            .filter_map(|text| text.rsplit(": ").next())
            .collect();
        assert_eq!(named, ["cp2", "cp3", "w1"]);
        let text = page(&overview);
        assert!(
            text.contains("slow disk") && text.contains("paused on cp1 until"),
            "{text}"
        );
    }
}
