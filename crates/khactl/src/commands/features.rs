//! `khactl upgrade features`.

use khactl_proto::v1::{UpgradeFeaturesRequest, UpgradeFeaturesResponse};
use serde::Serialize;

use crate::commands::confirmation::confirm_final;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

const CONTEXT: &str = "raise the cluster's feature level";

/// What khactl starts to do by itself at each level, and how to turn it off.
const AUTOMATIC_ACTIONS: [(u32, &str); 1] = [(
    7,
    "From feature level 7, every control-plane host keeps a backup of up to 4 GiB in its data \
         directory. To turn this off, set `spec.backup.builtIn: false` with `khactl config edit` \
         after the level is raised. A deleted local volume stays in a trash on its node for seven \
         days; `khactl trash purge` empties it sooner.",
)];

#[derive(Serialize)]
struct Outcome {
    previous_level: u32,
    level: u32,
    applied: bool,
    /// The automatic actions that the new level turns on.
    automatic_actions: Vec<&'static str>,
}

impl Outcome {
    fn new(answer: UpgradeFeaturesResponse, dry_run: bool) -> Self {
        let UpgradeFeaturesResponse {
            previous_level,
            level,
        } = answer;
        let automatic_actions = AUTOMATIC_ACTIONS
            .iter()
            .filter(|(from, _)| previous_level < *from && *from <= level)
            .map(|(_, action)| *action);
        Self {
            previous_level,
            level,
            applied: level > previous_level && !dry_run,
            automatic_actions: automatic_actions.collect(),
        }
    }

    fn text(&self) -> String {
        let (previous_level, level) = (self.previous_level, self.level);
        let result = if self.applied {
            format!("raised the feature level from {previous_level} to {level}")
        } else if level > previous_level {
            format!("every host supports feature level {level}; nothing was changed")
        } else {
            format!("the cluster is already at feature level {level}")
        };
        [&[result.as_str()], self.automatic_actions.as_slice()]
            .concat()
            .join("\n")
    }
}

pub(super) async fn run(
    agent: &Agent,
    dry_run: bool,
    yes: bool,
    output: Output,
) -> Result<(), Failure> {
    if !dry_run && !yes {
        let planned = Outcome::new(ask(agent, true).await?, true);
        if planned.level > planned.previous_level {
            let warning = format!(
                "At feature level {}, khad cannot be downgraded on any host",
                planned.level
            );
            let what = [planned.automatic_actions.as_slice(), &[warning.as_str()]].concat();
            confirm_final(agent, CONTEXT, &what.join("\n"), "upgrade").await?;
        }
    }
    let outcome = Outcome::new(ask(agent, dry_run).await?, dry_run);
    output.show(&outcome, || outcome.text())
}

async fn ask(agent: &Agent, dry_run: bool) -> Result<UpgradeFeaturesResponse, Failure> {
    let mut admin = agent.connect().await?;
    let answer = admin.upgrade_features(UpgradeFeaturesRequest { dry_run });
    let answer = answer
        .await
        .map_err(|status| failure(agent, CONTEXT, &status))?;
    Ok(answer.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(previous_level: u32, level: u32, dry_run: bool) -> String {
        Outcome::new(
            UpgradeFeaturesResponse {
                previous_level,
                level,
            },
            dry_run,
        )
        .text()
    }

    #[test]
    fn only_the_automatic_actions_that_begin_are_announced() {
        for (dry_run, start) in [(true, "every host supports"), (false, "raised")] {
            let text = text(6, 7, dry_run);
            assert!(text.starts_with(start), "{text}");
            assert!(text.contains("`spec.backup.builtIn: false`"), "{text}");
        }
        assert_eq!(text(7, 8, false), "raised the feature level from 7 to 8");
        assert_eq!(
            text(7, 7, false),
            "the cluster is already at feature level 7"
        );
    }
}
