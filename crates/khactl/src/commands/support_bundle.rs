//! `khactl support-bundle`: packs the files that the agent collects.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;
use khactl_errors::codes;
use khactl_proto::v1::SupportFilesRequest;
use serde_json::json;

use super::new_file::NewFile;
use crate::cli::SupportBundleArgs;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, warn};
use crate::refusal::failure;
use crate::timestamp;

/// After compression. The files of nine hosts are at most 30 MiB of text.
const BYTES_MAX: usize = 20 << 20;
const CONTEXT: &str = "create a support bundle";

pub(super) async fn run(
    agent: &Agent,
    args: &SupportBundleArgs,
    output: Output,
) -> Result<(), Failure> {
    let now = timestamp::now();
    let name = format!("khactl-support-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let path = args
        .out
        .clone()
        .unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    let mut file = NewFile::create(&path)?;
    if io::stderr().is_terminal() {
        eprintln!("collecting from all hosts; one that does not answer takes up to 20 s");
    }
    let answer = agent
        .monitoring()
        .await?
        .support_files(SupportFilesRequest {})
        .await;
    let answer = answer
        .map_err(|status| failure(agent, CONTEXT, &status))?
        .into_inner();
    let mut files: BTreeMap<String, String> = answer.files.into_iter().collect();
    if !answer.missing.is_empty() {
        files.insert("missing.txt".to_owned(), answer.missing.join("\n") + "\n");
        warn(&format!(
            "{} missing or shortened; see missing.txt in the archive",
            khactl_errors::counted(answer.missing.len(), "part is", "parts are")
        ));
    }
    let archive = pack(&name, &files, now.as_second().unsigned_abs()).map_err(|error| {
        Failure::new(
            codes::UNSPECIFIED_AGENT_ERROR,
            CONTEXT,
            error.to_string(),
            "install the same version of khactl and khad",
        )
    })?;
    file.write(&archive)?;
    file.finish()?;
    let value = json!({"path": path.display().to_string(), "bytes": archive.len(), "files": files.keys().collect::<Vec<_>>(), "missing": answer.missing});
    output.show(&value, || {
        format!(
            "wrote {} ({} files, {} KiB)",
            path.display(),
            files.len(),
            archive.len().div_ceil(1024)
        )
    })
}

/// Fails for a path that would leave the directory.
fn pack(directory: &str, files: &BTreeMap<String, String>, now_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_s);
        archive.append_data(&mut header, format!("{directory}/{path}"), text.as_bytes())?;
    }
    let bytes = archive.into_inner()?.finish()?;
    if bytes.len() > BYTES_MAX {
        return Err(io::Error::other("the agent has sent more than 20 MiB"));
    }
    Ok(bytes)
}
