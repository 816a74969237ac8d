//! The questions. Each names its cluster, and `--yes` skips it. What cannot be undone takes a word, and everything else takes `y`.

use std::io::{self, BufRead, IsTerminal, Write};

use khactl_errors::codes;

use crate::commands::cluster_name;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::printable::printable;

/// Asks before a step that cannot be undone. `what` describes the consequence, and `word` is what the user must type.
pub(super) async fn confirm_final(
    agent: &Agent,
    context: &str,
    what: &str,
    word: &str,
) -> Result<(), Failure> {
    require_terminal(context, "this cannot be undone")?;
    let cluster = cluster_name::describe(agent).await;
    if ask(&format!("{what}.\nType {word} to continue on {cluster}: ")) == word {
        return Ok(());
    }
    let advice = format!("rerun the command and type `{word}`, or pass --yes");
    Err(refused(context, "the confirmation did not match", &advice))
}

/// Asks before any other disruptive step. It also accepts `word`, which versions up to 0.6.0 asked for.
pub(super) async fn confirm(
    agent: &Agent,
    context: &str,
    what: &str,
    word: &str,
) -> Result<(), Failure> {
    require_terminal(context, "this needs confirmation")?;
    let cluster = cluster_name::describe(agent).await;
    let answer = ask(&format!("{what}.\nContinue on {cluster}? [y/N] "));
    if ["y", "yes", word].contains(&answer.to_lowercase().as_str()) {
        return Ok(());
    }
    let advice = "rerun the command and answer `y`, or pass --yes";
    Err(refused(context, "it was not confirmed", advice))
}

/// Refuses in a script, and says `what` needs confirmation. Commands that scripts run routinely call
/// this before they ask, because Ansible passes its terminal on and would wait for ever.
pub(super) fn require_person(output: Output, context: &str, what: &str) -> Result<(), Failure> {
    if output.is_interactive() {
        return Ok(());
    }
    let advice = "if that is intended, rerun with --yes to confirm; nothing was changed";
    Err(refused(context, what, advice))
}

fn require_terminal(context: &str, why: &str) -> Result<(), Failure> {
    if io::stdin().is_terminal() {
        return Ok(());
    }
    let cause = format!("{why}, and standard input is not a terminal");
    Err(refused(context, &cause, "rerun with --yes to confirm"))
}

/// The answer is empty if the question cannot be shown, or the terminal is closed.
fn ask(question: &str) -> String {
    let mut answer = String::new();
    write!(io::stderr(), "{}", printable(question))
        .and_then(|()| io::stderr().flush())
        .and_then(|()| io::stdin().lock().read_line(&mut answer))
        .map_or_else(|_| String::new(), |_| answer.trim().to_owned())
}

fn refused(context: &str, cause: &str, advice: &str) -> Failure {
    Failure::new(codes::NOT_CONFIRMED, context, cause, advice)
}
