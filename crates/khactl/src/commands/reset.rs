//! `khactl reset`: the agent validates the request, stops, cleans this host and restarts. Without a running agent, `khad reset` does
//! the work. khanode follows in the same way, so that a member whose reset is refused keeps its Pods.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Output as ProcessOutput, Stdio};
use std::time::Duration;

use khactl_errors::{chain, codes};
use khactl_model::nodes::NODE_SOCKET;
use khactl_proto::v1::{CheckResetRequest, ResetRequest, StatusRequest};
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::cli::{ResetArgs, SOCKET};
use crate::commands::confirmation::confirm_final;
use crate::connection::{Agent, NODE_MARKER};
use crate::failure::{self, Failure};
use crate::output::Output;
use crate::refusal::failure;
use crate::timespan;

const CONTEXT: &str = "reset this host";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const WARNING_TIMEOUT: Duration = Duration::from_secs(5);

/// What is left on the host.
#[derive(Debug, Serialize, Deserialize)]
struct Cleaned {
    kept: Vec<String>,
}

/// What `khad reset` prints.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum OfflineResult {
    Cleaned(Cleaned),
    Refused { refused: Failure },
}

pub(super) async fn run(agent: &Agent, args: &ResetArgs, output: Output) -> Result<(), Failure> {
    let Agent::Socket(socket) = agent else {
        return Err(failure::usage(
            "reset works only on the local host: omit --endpoint or the context",
        ));
    };
    if !args.yes {
        let logs = if args.logs { ", logs" } else { "" };
        let warning = warning(agent)
            .await
            .map(|text| format!("WARNING: {text}.\n"))
            .unwrap_or_default();
        let backups = if args.delete_backups {
            "It also deletes the built-in backups and their keys"
        } else {
            "Unless the cluster has removed this host, the built-in backup stays, so this disk still \
             holds the cluster's data and keys"
        };
        let what = format!(
            "{warning}This removes khactl's processes, containers, keys, etcd and Raft data{logs} from this host. {backups}"
        );
        confirm_final(agent, CONTEXT, &what, "reset").await?;
    }
    let member = async {
        match agent.connect().await {
            Ok(mut client) => {
                let request = ResetRequest {
                    force: args.force,
                    logs: args.logs,
                    backups: args.delete_backups,
                };
                let answer = client
                    .reset(request)
                    .await
                    .map_err(|status| failure(agent, CONTEXT, &status))?;
                wait_until_idle(agent).await;
                Ok(Cleaned {
                    kept: answer.into_inner().kept,
                })
            }
            Err(failure) if failure.code == codes::AGENT_NOT_RUNNING => {
                let mut all = arguments(socket, args);
                all.extend(args.delete_backups.then(|| "--delete-backups".into()));
                offline("khad", all).await
            }
            Err(failure) => Err(failure),
        }
    };
    let clean = async {
        let mut cleaned: Cleaned = Box::pin(member).await?;
        cleaned
            .kept
            .extend(Box::pin(reset_node(agent, socket, args)).await?);
        Ok::<_, Failure>(cleaned)
    };
    let cleaned = tokio::time::timeout(args.timeout, clean)
        .await
        .map_err(|_| {
            Failure::new(
                codes::RESET_TIMED_OUT,
                CONTEXT,
                format!(
                    "the reset has not finished, or khad has not restarted, after {}",
                    timespan::show(args.timeout)
                ),
                "check khad's log (journalctl -u khad), then rerun the command to resume",
            )
            .timed_out()
        })??;
    output.show(&cleaned, || {
        format!(
            "this host is clean. Not removed:\n  {}",
            cleaned.kept.join("\n  ")
        )
    })
}

/// Resets khanode, if this host has one, and returns what it keeps.
async fn reset_node(
    agent: &Agent,
    socket: &Path,
    args: &ResetArgs,
) -> Result<Vec<String>, Failure> {
    match agent.khanode().await {
        Ok((khanode, mut client)) => {
            let request = ResetRequest {
                force: args.force,
                logs: args.logs,
                backups: false,
            };
            let answer = client
                .reset(request)
                .await
                .map_err(|status| failure(&khanode, CONTEXT, &status))?;
            Ok(answer.into_inner().kept)
        }
        Err(failure) if failure.code == codes::AGENT_NOT_RUNNING => {
            let marker = std::fs::read_to_string(NODE_MARKER).unwrap_or_default();
            match marker.trim_end().split_once('\n') {
                Some((own, data_dir)) if Path::new(own) == socket.with_file_name(NODE_SOCKET) => {
                    let mut all = vec![OsString::from("--data-dir"), data_dir.into()];
                    all.extend(arguments(socket, args));
                    Ok(offline("khanode", all).await?.kept)
                }
                Some((own, _)) => Ok(vec![format!("the node whose agent uses the socket {own}")]),
                None => Ok(Vec::new()),
            }
        }
        Err(failure) => Err(failure),
    }
}

/// The agent's warning about data that would be lost. A stopped or hung agent gives none.
async fn warning(agent: &Agent) -> Option<String> {
    let ask = async {
        let mut client = agent.maintenance().await.ok()?;
        client.check_reset(CheckResetRequest {}).await.ok()
    };
    let answer = tokio::time::timeout(WARNING_TIMEOUT, ask).await.ok()??;
    Some(answer.into_inner().warning).filter(|text| !text.is_empty())
}

/// The agent does not respond while it cleans the host, and then restarts as a non-member.
async fn wait_until_idle(agent: &Agent) {
    loop {
        if let Ok(mut client) = agent.connect().await
            && let Err(status) = client.status(StatusRequest {}).await
            && failure(agent, CONTEXT, &status).code == codes::NOT_A_MEMBER
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn offline(daemon: &str, arguments: Vec<OsString>) -> Result<Cleaned, Failure> {
    let unable = |cause: String| {
        Failure::new(
            codes::KHAD_BINARY_MISSING,
            CONTEXT,
            cause,
            format!(
                "install {daemon} in the same directory as khactl, or run `systemctl start {daemon}`"
            ),
        )
    };
    let binary = std::env::current_exe()
        .map_err(|error| unable(chain(&error)))?
        .with_file_name(daemon);
    let finished = Command::new(&binary)
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| unable(format!("cannot run {}: {error}", binary.display())))?;
    parse_result(&finished).unwrap_or_else(|| {
        let stderr = String::from_utf8_lossy(&finished.stderr);
        Err(unable(format!(
            "{} exited: {}",
            binary.display(),
            stderr.trim()
        )))
    })
}

/// The arguments for `khad reset`. khad reads its run directory from its configuration, unless a non-default socket implies another
/// directory.
fn arguments(socket: &Path, args: &ResetArgs) -> Vec<OsString> {
    let mut arguments = Vec::new();
    if socket != Path::new(SOCKET)
        && let Some(directory) = socket.parent()
    {
        arguments.push(OsString::from("--run-dir"));
        arguments.push(directory.into());
    }
    arguments.push(OsString::from("reset"));
    for (asked, option) in [(args.force, "--force"), (args.logs, "--logs")] {
        if asked {
            arguments.push(OsString::from(option));
        }
    }
    arguments
}

fn parse_result(finished: &ProcessOutput) -> Option<Result<Cleaned, Failure>> {
    let last = finished
        .stdout
        .split(|byte| *byte == b'\n')
        .rfind(|line| !line.is_empty())?;
    match serde_json::from_slice(last).ok()? {
        OfflineResult::Cleaned(cleaned) => Some(Ok(cleaned)),
        OfflineResult::Refused { refused } => Some(Err(refused)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_directory_is_passed_only_for_a_custom_socket() {
        let args = ResetArgs {
            yes: true,
            force: true,
            logs: false,
            delete_backups: false,
            timeout: Duration::ZERO,
        };
        let to_khad = |socket: &str| arguments(Path::new(socket), &args);
        assert_eq!(to_khad(SOCKET), ["reset", "--force"]);
        assert_eq!(
            to_khad("/srv/run/khad.sock"),
            ["--run-dir", "/srv/run", "reset", "--force"]
        );
    }
}
