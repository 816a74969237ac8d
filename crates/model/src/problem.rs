//! A problem: its declaration in `khactl_errors::codes`, filled with the facts of a check.

use std::fmt::Display;

use khactl_errors::codes::{self, Entry};
use serde::{Deserialize, Serialize};

/// A problem or advisory, as hosts report it and `khactl status` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// `KHA…`
    pub code: String,
    /// The host it concerns; empty: the cluster.
    pub host: String,
    /// What tells it from other problems with the same code and host, such as the name of a
    /// manifest set; often empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// What is wrong.
    pub text: String,
    /// What to do.
    pub advice: String,
}

impl Problem {
    /// A problem of the cluster, with the advice that its code declares.
    pub fn new(code: &str, text: impl Into<String>) -> Self {
        Self {
            code: code.to_owned(),
            host: String::new(),
            subject: String::new(),
            text: text.into(),
            advice: codes::declared(code).plain_advice(),
        }
    }

    /// Sets the host, which replaces `HOST` in the advice.
    #[must_use]
    pub fn on(mut self, host: impl Into<String>) -> Self {
        self.host = host.into();
        self.advice = filled(&self.advice, "HOST", &self.host);
        self
    }

    /// Sets the subject, which replaces `NAME` in the advice.
    #[must_use]
    pub fn about(mut self, subject: impl Display) -> Self {
        self.subject = subject.to_string();
        self.advice = filled(&self.advice, "NAME", &self.subject);
        self
    }

    /// Replaces another placeholder of the advice.
    #[must_use]
    pub fn fact(mut self, placeholder: &str, value: impl Display) -> Self {
        debug_assert!(self.advice.contains(placeholder), "{placeholder}: {self:?}");
        self.advice = filled(&self.advice, placeholder, &value.to_string());
        self
    }

    /// Replaces the declared advice, if the next step depends on what the check has found.
    #[must_use]
    pub fn with_advice(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }

    pub fn declared(&self) -> &'static Entry {
        codes::declared(&self.code)
    }
}

/// Replaces a whole word. Without a value, the placeholder stays.
fn filled(advice: &str, placeholder: &str, value: &str) -> String {
    let ends_word = |c: char| !c.is_alphanumeric() && c != '_';
    let pieces = advice.split_inclusive(ends_word);
    pieces
        .flat_map(|piece| match piece.strip_prefix(placeholder) {
            Some(rest) if !value.is_empty() && rest.chars().all(ends_word) => [value, rest],
            _ => [piece, ""],
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_fill_the_declared_advice() {
        let problem = Problem::new(codes::COMPONENT_NOT_READY, "it waits").on("cp1");
        assert_eq!(
            problem.about("etcd").advice,
            "`khactl logs etcd --host cp1` shows its last output"
        );
        let problem = Problem::new(codes::HOST_REPAIRING, "").fact("ID", 7);
        assert!(problem.advice.contains("`khactl operation show 7`"));
        assert_eq!(
            Problem::new(codes::MIXED_VERSIONS, "").advice,
            "finish the upgrade (docs/operating/upgrade-notes.md), one host at a time"
        );
    }

    #[test]
    fn only_whole_words_are_placeholders() {
        let advice = "NAME: -n NAMESPACE HOST_NAME `NAME` NAME";
        let expected = "a: -n NAMESPACE HOST_NAME `a` a";
        assert_eq!(filled(advice, "NAME", "a"), expected);
        assert_eq!(filled(advice, "NAME", ""), advice);
    }

    #[test]
    fn the_code_of_a_newer_release_declares_nothing() {
        let problem = Problem::new("KHA9999", "new");
        assert!(problem.advice.is_empty() && problem.declared().causes.is_empty());
    }
}
