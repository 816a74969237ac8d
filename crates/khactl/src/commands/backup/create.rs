//! `khactl backup create`.

use indicatif::{HumanBytes, ProgressBar, ProgressFinish};
use khactl_backup::Manifest;
use khactl_errors::codes;
use khactl_proto::v1::CreateBackupRequest;
use serde::Serialize;

use super::parse_answer;
use crate::cli::BackupCreateArgs;
use crate::commands::new_file::NewFile;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, warn};
use crate::progress::bytes_bar;
use crate::refusal::failure;
use crate::timestamp;

const CONTEXT: &str = "create a backup";

#[derive(Serialize)]
struct Created {
    #[serde(flatten)]
    manifest: Manifest,
    #[serde(rename = "created_at")]
    time: String,
    locations: Vec<String>,
    warnings: Vec<String>,
}

pub(super) async fn run(
    agent: &Agent,
    args: &BackupCreateArgs,
    output: Output,
) -> Result<(), Failure> {
    let mut file = args.out.as_deref().map(NewFile::create).transpose()?;
    let refused = |status| failure(agent, CONTEXT, &status);
    let request = CreateBackupRequest {
        stream: file.is_some(),
        recipients: args.recipients.clone(),
        unencrypted: args.unencrypted,
    };
    let answer = agent.backups().await?.create(request).await;
    let mut events = answer.map_err(refused)?.into_inner();
    let bar = if output.is_live() {
        bytes_bar("etcd snapshot").with_finish(ProgressFinish::AndClear)
    } else {
        ProgressBar::hidden()
    };
    let mut warnings = Vec::new();
    let last = loop {
        let event = events.message().await.map_err(refused)?;
        let event = event.ok_or_else(incomplete)?;
        if let Some(file) = &mut file {
            file.write(&event.data)?;
        }
        if event.total_bytes > 0 {
            bar.set_length(event.total_bytes);
            bar.set_position(event.done_bytes);
        }
        if !event.warning.is_empty() {
            bar.suspend(|| warn(&event.warning));
            warnings.push(event.warning.clone());
        }
        if !event.manifest_json.is_empty() {
            break event;
        }
    };
    bar.finish_and_clear();
    let manifest: Manifest = parse_answer(CONTEXT, &last.manifest_json)?;
    file.map(NewFile::finish).transpose()?;
    let created = Created {
        time: timestamp::show(manifest.description.created_at_ms),
        manifest,
        locations: match &args.out {
            Some(out) => vec![out.display().to_string()],
            None => last.locations,
        },
        warnings,
    };
    output.show(&created, || render(&created))
}

fn incomplete() -> Failure {
    Failure::new(
        codes::AGENT_DISCONNECTED,
        CONTEXT,
        "the agent stopped before the archive was complete",
        "check that khad is running (systemctl status khad), then rerun the command",
    )
}

fn render(created: &Created) -> String {
    let manifest = &created.manifest;
    let size = manifest.files.values().map(|file| file.size).sum();
    format!(
        "created   {}, revision {}, {} before compression\nsigner    {}\nstored    {}",
        created.time,
        manifest.description.revision,
        HumanBytes(size),
        manifest.signer,
        created.locations.join("\n          ")
    )
}
