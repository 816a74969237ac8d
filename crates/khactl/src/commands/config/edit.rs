//! `khactl config edit`. The edited file is deleted only if it was applied, or has no edits.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use khactl_errors::{chain, codes};
use khactl_proto::v1::ApplyConfigRequest;
use khactl_proto::v1::apply_config_request::Mode;
use serde_json::json;

use super::review::{self, Origin};
use super::{CHANGE, change, of_file, revisions};
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::{Output, note};
use crate::user_files;

/// Begins the comments with which the file is reopened.
const ERROR: &str = "#>";
/// Tried in this order if the environment names none.
const EDITORS: [&str; 3] = ["editor", "vi", "nano"];
/// Editing cannot fix these.
const NOT_THE_FILES_FAULT: [&str; 5] = [
    codes::SPEC_REVISION_CHANGED,
    codes::AGENT_NOT_RUNNING,
    codes::AGENT_DISCONNECTED,
    codes::ENDPOINT_UNREACHABLE,
    codes::NO_ENDPOINT_ANSWERS,
];

struct Draft {
    editor: OsString,
    path: PathBuf,
    /// The text before any edit.
    original: String,
    revision: u64,
    skip_registry_check: bool,
}

pub(super) async fn run(
    agent: &Agent,
    skip_registry_check: bool,
    yes: bool,
    output: Output,
) -> Result<(), Failure> {
    let editor = editor()?;
    let active = revisions(agent, CHANGE).await?.pop().unwrap_or_default();
    let original = review::with_revision(&active);
    let path = create(&original).map_err(|error| {
        let cause = format!("the spec cannot be saved for the editor: {}", chain(&error));
        failed(
            cause,
            "set XDG_STATE_HOME or TMPDIR to a writable directory",
        )
    })?;
    let file = path.display().to_string();
    if output.is_interactive() {
        // A signal would end the command without another word.
        note(&format!("editing revision {} in {file}", active.revision));
    }
    let draft = Draft {
        editor,
        path,
        original,
        revision: active.revision,
        skip_registry_check,
    };
    let mut outcome = Box::pin(draft.edit_and_apply(agent, yes, output)).await;
    let is_unedited = user_files::read(&draft.path).is_ok_and(|text| draft.is_unedited(&text));
    match &mut outcome {
        Err(failure) if !is_unedited => {
            failure.advice = format!(
                "{}\nyour edits are kept in {file}; `khactl config apply -f` with that file applies them",
                failure.advice
            );
        }
        // A file that stays behind does no harm.
        _ => drop(std::fs::remove_file(&draft.path)),
    }
    outcome
}

impl Draft {
    async fn edit_and_apply(
        &self,
        agent: &Agent,
        yes: bool,
        output: Output,
    ) -> Result<(), Failure> {
        let mut refused = None;
        loop {
            self.open()?;
            let request = ApplyConfigRequest {
                expected_revision: self.revision,
                skip_registry_check: self.skip_registry_check,
                ..of_file(&self.path, Mode::Apply)?
            };
            if self.is_unedited(&request.spec_yaml) {
                let revision = self.revision;
                let result =
                    json!({"revision": revision, "applied": false, "changes": [], "notes": []});
                return output.show(&result, || {
                    format!("no change: the file was left empty or as it was, and revision {revision} is active")
                });
            }
            change::require_revision(agent, self.revision).await?;
            let refusal = match change::rehearse(agent, &request).await {
                Ok(preview) => {
                    let origin = Origin::of_file(&self.path);
                    return change::apply_previewed(agent, request, origin, preview, yes, output)
                        .await;
                }
                Err(refusal) if !output.is_interactive() => return Err(refusal),
                Err(refusal) => refusal,
            };
            let text = without_errors(&request.spec_yaml);
            // Closing the editor without a change gives up.
            if refused.as_ref() == Some(&text)
                || NOT_THE_FILES_FAULT.contains(&refusal.code.as_str())
            {
                return Err(refusal);
            }
            self.annotate(agent, request, refusal, &text).await?;
            refused = Some(text);
        }
    }

    /// Puts the errors above the text. That moves its lines, so the agent is asked again for their numbers.
    async fn annotate(
        &self,
        agent: &Agent,
        mut request: ApplyConfigRequest,
        mut refusal: Failure,
        text: &str,
    ) -> Result<(), Failure> {
        if refusal.cause.contains(&format!("{}:", request.file)) {
            request.spec_yaml = with_errors(&refusal, &request.file, text);
            refusal = change::rehearse(agent, &request)
                .await
                .err()
                .unwrap_or(refusal);
        }
        let annotated = with_errors(&refusal, &request.file, text);
        user_files::replace(&self.path, &annotated).map_err(|_| refusal)
    }

    fn is_unedited(&self, text: &str) -> bool {
        let text = without_errors(text);
        text == self.original || text.trim().is_empty()
    }

    /// The variable may have arguments, such as `code --wait`, so a shell reads it.
    fn open(&self) -> Result<(), Failure> {
        let mut script = self.editor.clone();
        script.push(r#" "$@""#);
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(script).arg("sh").arg(&self.path);
        let cause = match shell.status() {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => format!("ended with {status}"),
            Err(error) => format!("was not started: {}", chain(&error)),
        };
        Err(failed(
            format!("the editor `{}` {cause}", self.editor.display()),
            "unless you have canceled the edit, check VISUAL and EDITOR; nothing was changed",
        ))
    }
}

fn editor() -> Result<OsString, Failure> {
    let variables = ["VISUAL", "EDITOR"].into_iter();
    let named = variables
        .filter_map(std::env::var_os)
        .find(|it| !it.is_empty());
    let search = std::env::var_os("PATH").unwrap_or_default();
    let is_installed =
        |name: &&str| std::env::split_paths(&search).any(|it| it.join(name).is_file());
    let installed = EDITORS.into_iter().find(is_installed);
    let installed = installed.filter(|_| io::stdin().is_terminal() && io::stdout().is_terminal());
    named.or(installed.map(OsString::from)).ok_or_else(|| {
        failed(
            "no editor is set, and none was found that could use a terminal",
            "set VISUAL or EDITOR; in a script, use `khactl config show` and `khactl config apply -f`",
        )
    })
}

/// A file with mode 0600 that outlasts this process and, in the user's own directory, a reboot.
fn create(text: &str) -> io::Result<PathBuf> {
    let save = |directory: &Path| {
        user_files::create_directory(directory)?;
        let mut builder = tempfile::Builder::new();
        let mut file = builder
            .prefix("spec-")
            .suffix(".yaml")
            .tempfile_in(directory)?;
        file.write_all(text.as_bytes())?;
        Ok(file.keep()?.1)
    };
    let own = user_files::directory("XDG_STATE_HOME", ".local/state");
    let saved = own.and_then(|directory| save(&directory).ok());
    saved.map_or_else(|| save(&std::env::temp_dir()), Ok)
}

fn with_errors(refusal: &Failure, file: &str, text: &str) -> String {
    let rendered = failure::render(refusal).replace(&format!("{file}:"), "line ");
    let lines = rendered.lines().chain([
        "Correct the spec, or close the editor without a change to give up and keep this file.",
    ]);
    lines
        .flat_map(|line| [ERROR, " ", line, "\n"])
        .chain([text])
        .collect()
}

fn without_errors(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines.filter(|line| !line.starts_with(ERROR)).collect()
}

fn failed(cause: impl Display, advice: &str) -> Failure {
    Failure::new(codes::EDITOR_FAILED, "edit the spec", cause, advice)
}
