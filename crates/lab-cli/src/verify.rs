//! `khactl lab verify`: is every write that was acknowledged still there?

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use hyper::{Method, StatusCode};
use khactl::cli::LabVerifyArgs;
use khactl::failure::{Exit, Failure};
use khactl::output::Output;
use khactl::shared::outage::api::Api;
use khactl::shared::outage::kubeconfig;
use khactl_errors::{chain, codes};
use khactl_lab::measure::{Sample, SampleKind, now_us};
use serde::{Deserialize, Serialize};

use crate::write::{CONFIG_MAPS, LABEL};

/// Enough to list the ConfigMaps of a long test on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The API may still be recovering.
const WAIT: Duration = Duration::from_mins(1);
const PAUSE: Duration = Duration::from_millis(200);

/// The number of acknowledged writes, and those that are missing.
#[derive(Debug, Serialize)]
struct Verdict {
    acknowledged: usize,
    lost: Vec<String>,
}

#[derive(Deserialize)]
struct List {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
}

pub(crate) async fn run(args: &LabVerifyArgs, output: Output) -> Result<ExitCode, Failure> {
    let acknowledged = acknowledged(args)?;
    let mut api = Api::new(kubeconfig::read(&args.kubeconfig)?, TIMEOUT);
    let there = list(&mut api).await?;
    let verdict = Verdict {
        acknowledged: acknowledged.len(),
        lost: acknowledged.difference(&there).cloned().collect(),
    };
    output.show(&verdict, || render(&verdict))?;
    Ok(if verdict.lost.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(Exit::Failed as u8)
    })
}

fn render(verdict: &Verdict) -> String {
    let mut lines = vec![format!(
        "{} writes acknowledged, {} lost",
        verdict.acknowledged,
        verdict.lost.len()
    )];
    lines.extend(verdict.lost.iter().map(|name| format!("  lost: {name}")));
    lines.join("\n")
}

fn acknowledged(args: &LabVerifyArgs) -> Result<BTreeSet<String>, Failure> {
    let text = std::fs::read_to_string(&args.written).map_err(|error| {
        Failure::new(
            codes::INPUT_UNREADABLE,
            format!("read {}", args.written.display()),
            chain(&error),
            "pass a file with the output of `khactl lab write`",
        )
    })?;
    Ok(text
        .lines()
        .filter_map(|line| serde_json::from_str::<Sample>(line).ok())
        .filter(|sample| sample.ok && sample.kind == SampleKind::Write)
        .map(|sample| sample.name)
        .collect())
}

/// A list without a resource version is read from a quorum of etcd, not from a cache.
async fn list(api: &mut Api) -> Result<BTreeSet<String>, Failure> {
    let path = format!("{CONFIG_MAPS}?labelSelector={LABEL}%3Dtrue");
    let deadline_us = now_us() + khactl_lab::measure::micros(WAIT);
    loop {
        let cause = match api.call(Method::GET, &path, String::new()).await {
            Ok((StatusCode::OK, body)) => match serde_json::from_slice::<List>(&body) {
                Ok(list) => return Ok(list.items.into_iter().map(|i| i.metadata.name).collect()),
                Err(error) => chain(&error),
            },
            Ok((status, _)) => status.to_string(),
            Err(error) => error,
        };
        if now_us() >= deadline_us {
            return Err(Failure::new(
                codes::LAB_VERIFY_TIMED_OUT,
                "list the ConfigMaps",
                cause,
                "check that the API responds: kubectl get --raw /readyz",
            )
            .timed_out());
        }
        tokio::time::sleep(PAUSE).await;
    }
}
