//! Asks a person before something that cannot be undone; a program has to say `--yes`.

use std::io::{self, BufRead, IsTerminal, Write};

use crate::failure::Failure;

/// `what` is what will be so afterwards; `word` is what the person has to type.
pub(super) fn confirm(doing: &str, what: &str, word: &str) -> Result<(), Failure> {
    let refused = |wrong: &str, advice: &str| Failure::new("KHA0914", doing, wrong, advice);
    if !io::stdin().is_terminal() {
        let wrong = "this cannot be undone, and standard input is not a terminal";
        return Err(refused(wrong, "rerun with --yes to confirm"));
    }
    let asked = write!(io::stderr(), "{what}. Type {word} to continue: ")
        .and_then(|()| io::stderr().flush());
    let mut answer = String::new();
    let heard = asked.and_then(|()| io::stdin().lock().read_line(&mut answer));
    match heard {
        Ok(_) if answer.trim() == word => Ok(()),
        _ => Err(refused(
            "the confirmation did not match",
            &format!("rerun the command and type `{word}`, or pass --yes"),
        )),
    }
}
