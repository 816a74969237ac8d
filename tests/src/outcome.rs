//! The result of a command.

use serde::Deserialize;

/// The exit code and output of a command.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// What was run, for messages.
    pub command: String,
    /// `None` if a signal killed it.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// The error that `khactl -o json` prints.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Refusal {
    /// `KHA…`
    pub code: String,
    /// What was being done.
    pub doing: String,
    /// What is wrong.
    pub wrong: String,
    /// What to try.
    pub advice: String,
}

impl Outcome {
    /// Whether the exit code is 0.
    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns stdout; panics if the command failed.
    #[track_caller]
    pub fn ok(self) -> String {
        assert!(self.is_ok(), "{self}");
        self.stdout
    }

    /// Returns the error; panics unless it has a context, a cause and advice, and the exit code is 1.
    #[track_caller]
    pub fn refusal(&self) -> Refusal {
        assert_eq!(self.code, Some(1), "not refused: {self}");
        let line = self.stderr.lines().last().unwrap_or_default();
        let Ok(refusal) = serde_json::from_str::<Refusal>(line) else {
            panic!("the refusal is not JSON: {self}");
        };
        for (what, text) in [
            ("doing", &refusal.doing),
            ("wrong", &refusal.wrong),
            ("advice", &refusal.advice),
        ] {
            assert!(!text.is_empty(), "the refusal does not tell {what}: {self}");
        }
        refusal
    }

    /// The refusal, which has this code; panics if it has another one.
    #[track_caller]
    pub fn refused_with(&self, code: &str) -> Refusal {
        let refusal = self.refusal();
        assert_eq!(refusal.code, code, "refused for another reason: {self}");
        refusal
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} ended with {}\nstdout: {}\nstderr: {}",
            self.command,
            self.code
                .map_or_else(|| "a signal".to_owned(), |code| format!("code {code}")),
            self.stdout.trim_end(),
            self.stderr.trim_end()
        )
    }
}
