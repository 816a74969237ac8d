//! `khactl upgrade features`.

use std::io::{self, IsTerminal};

use khactl_errors::codes;
use khactl_proto::v1::{UpgradeFeaturesRequest, UpgradeFeaturesResponse};
use serde::Serialize;

use crate::commands::confirmation::confirm;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

const CONTEXT: &str = "raise the cluster's feature level";

#[derive(Serialize)]
struct Outcome {
    previous_level: u32,
    level: u32,
    applied: bool,
}

pub(super) async fn run(
    agent: &Agent,
    dry_run: bool,
    yes: bool,
    output: Output,
) -> Result<(), Failure> {
    if !dry_run && !yes && io::stdin().is_terminal() {
        let planned = ask(agent, true).await?;
        if planned.level > planned.previous_level {
            let what = format!(
                "At feature level {}, khad cannot be downgraded on any host",
                planned.level
            );
            confirm(CONTEXT, &what, "upgrade")?;
        }
    }
    let UpgradeFeaturesResponse {
        previous_level,
        level,
    } = ask(agent, dry_run).await?;
    let raises = level > previous_level;
    let outcome = Outcome {
        previous_level,
        level,
        applied: raises && !dry_run,
    };
    output.show(&outcome, || match (raises, dry_run) {
        (false, _) => format!("the cluster is already at feature level {level}"),
        (true, true) => format!("every host supports feature level {level}; nothing was changed"),
        (true, false) => format!("raised the feature level from {previous_level} to {level}"),
    })
}

async fn ask(agent: &Agent, dry_run: bool) -> Result<UpgradeFeaturesResponse, Failure> {
    let mut admin = agent.connect().await?;
    let answer = admin.upgrade_features(UpgradeFeaturesRequest { dry_run });
    match answer.await {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) if status.code() == tonic::Code::Unimplemented => Err(Failure::new(
            codes::FEATURE_LEVEL_UNSUPPORTED,
            CONTEXT,
            "the connected khad is older than 0.2.0",
            "upgrade khad on every host, then run `khactl upgrade features`",
        )),
        Err(status) => Err(failure(agent, CONTEXT, &status)),
    }
}
