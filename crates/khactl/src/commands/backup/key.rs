//! `khactl backup key`.

use std::path::Path;

use khactl_proto::v1::BackupKeyRequest;
use serde_json::json;

use crate::commands::new_file::NewFile;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

pub(super) async fn run(agent: &Agent, out: Option<&Path>, output: Output) -> Result<(), Failure> {
    let answer = agent.backups().await?.key(BackupKeyRequest {}).await;
    let answer = answer.map_err(|status| failure(agent, "read the backups' key", &status))?;
    let text = answer.into_inner().key_file;
    let Some(out) = out else {
        return output.show(&json!({ "key_file": text }), || text.trim_end().to_owned());
    };
    let mut file = NewFile::create(out)?;
    file.write(text.as_bytes())?;
    file.finish()?;
    let out = out.display().to_string();
    output.show(&json!({ "file": out }), || {
        format!(
            "The keys are in {out}. Keep the file secret, and outside the cluster: with it, anyone \
             who has a backup controls the cluster."
        )
    })
}
