//! `khactl upgrade`.

use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::path::Path;

use khactl_errors::codes;
use khactl_model::status::UpgradeStatus;
use khactl_model::upgrade_plan::UpgradePlan;
use khactl_proto::v1::{FinalizeUpgradeRequest, RollBackUpgradeRequest, UpgradeRequest};

use crate::cli::{Format, UpgradeCommand, UpgradeTarget};
use crate::commands::confirmation::confirm;
use crate::commands::{features, operation, status};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, line, table};
use crate::refusal::failure;

const CONTEXT: &str = "upgrade the cluster";

pub(super) async fn run(
    agent: &Agent,
    command: &UpgradeCommand,
    output: Output,
) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Features { dry_run, yes } => {
            features::run(agent, *dry_run, *yes, output).await
        }
        UpgradeCommand::Plan(target) => {
            let plan = plan(agent, target).await?;
            output.show(&plan, || page(&plan))?;
            refuse_blocked(&plan)
        }
        UpgradeCommand::Apply { target, args } => {
            let bundle = request(target).bundle;
            let resumes =
                |upgrade: UpgradeStatus| Path::new(&upgrade.to.bundle) == Path::new(&bundle);
            if !args.yes && !status::read(agent).await?.upgrade.is_some_and(resumes) {
                let plan = plan(agent, target).await?;
                if output.format == Format::Table && io::stdin().is_terminal() {
                    line(&page(&plan))?;
                }
                refuse_blocked(&plan)?;
                if !plan.steps.is_empty() {
                    confirm(
                        CONTEXT,
                        "Every component restarts, one host at a time",
                        "upgrade",
                    )?;
                }
            }
            let mut client = agent.upgrades().await?;
            operation::follow(
                "upgrade",
                agent,
                client.apply(request(target)),
                args.timeout,
                output,
            )
            .await
        }
        UpgradeCommand::Rollback(args) => {
            if !args.yes {
                confirm(
                    "roll the upgrade back",
                    "The components restart with the previous binaries",
                    "rollback",
                )?;
            }
            let mut client = agent.upgrades().await?;
            operation::follow(
                "rollback",
                agent,
                client.roll_back(RollBackUpgradeRequest {}),
                args.timeout,
                output,
            )
            .await
        }
        UpgradeCommand::Finalize {
            allow_removed_apis,
            args,
        } => {
            if !args.yes {
                confirm(
                    "finalize the upgrade",
                    "After this, returning to the previous version requires a restore",
                    "finalize",
                )?;
            }
            let mut client = agent.upgrades().await?;
            operation::follow(
                "finalize",
                agent,
                client.finalize(FinalizeUpgradeRequest {
                    allow_removed_apis: Some(*allow_removed_apis),
                }),
                args.timeout,
                output,
            )
            .await
        }
    }
}

fn request(target: &UpgradeTarget) -> UpgradeRequest {
    let absolute = |path: &Path| {
        std::path::absolute(path)
            .unwrap_or_else(|_| path.to_owned())
            .display()
            .to_string()
    };
    UpgradeRequest {
        bundle: absolute(&target.bundle),
        node_bundle: target
            .node_bundle
            .as_deref()
            .map(absolute)
            .unwrap_or_default(),
        pool_bundles: target
            .pool_bundle
            .iter()
            .map(|(pool, directory)| (pool.clone(), absolute(directory)))
            .collect(),
        no_emulation: target.no_emulation,
        allow_removed_apis: target.allow_removed_apis,
    }
}

async fn plan(agent: &Agent, target: &UpgradeTarget) -> Result<UpgradePlan, Failure> {
    let answer = agent.upgrades().await?.plan(request(target)).await;
    let json = answer
        .map_err(|status| failure(agent, CONTEXT, &status))?
        .into_inner()
        .json;
    serde_json::from_str(&json).map_err(|error| {
        Failure::new(
            codes::ENTRY_UNDECODABLE,
            CONTEXT,
            error.to_string(),
            "install the same version of khactl and khad",
        )
    })
}

fn refuse_blocked(plan: &UpgradePlan) -> Result<(), Failure> {
    if plan.blockers.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        codes::UPGRADE_CHECKS_FAILED,
        CONTEXT,
        plan.blockers.join("\n"),
        "fix the errors above and rerun the command; nothing was changed",
    ))
}

fn page(plan: &UpgradePlan) -> String {
    let (from, to) = (&plan.from, &plan.to);
    let mut page = format!(
        "Kubernetes {} to {}, etcd {} to {}",
        from.kubernetes, to.kubernetes, from.etcd, to.etcd
    );
    let rows = plan.steps.iter().map(|step| {
        let rollback = if step.reversible { "possible" } else { "no" };
        [&step.name, rollback, &step.text]
            .map(str::to_owned)
            .to_vec()
    });
    if !plan.steps.is_empty() {
        let _ = write!(
            page,
            "\n\n{}",
            table(&["STEP", "ROLLBACK AFTER IT", "ACTION"], rows)
        );
    }
    for warning in &plan.warnings {
        let _ = write!(page, "\nwarning: {warning}");
    }
    page
}
