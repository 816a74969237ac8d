//! `spec.vip.onAcquire`: the command that tells a provider where the VIP is.

use serde::Deserialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::number;
use super::problem::Code;
use super::rule::Rule;
use super::section::{Shape, section};

section! {
    /// `spec.vip.onAcquire`
    #[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
    #[serde(rename_all = "camelCase")]
    pub struct OnAcquire {
        /// The absolute path of an executable, followed by its arguments. It runs as root, and must
        /// be safe to repeat.
        pub command: Vec<String> = command_line("/etc/khactl/move-vip"),
        /// The time after which the command is killed and counts as failed.
        pub timeout_seconds: u32 = number("a number of seconds", 1..=600).or(30),
        /// The time between runs while the command succeeds.
        pub period_seconds: u32 = number("a number of seconds", 1..=3600).or(60),
    }
}

pub(super) fn command_line(example: &'static str) -> Rule<Vec<String>> {
    Rule::new(Shape::Text.list(), Vec::new(), move |r, fields, name| {
        Some(command(r, fields, name, example))
    })
    .shown_required()
    .shown_length(Some(1), None)
    .example(example)
}

pub(super) fn optional_command_line(example: &'static str) -> Rule<Option<Vec<String>>> {
    Rule::new(Shape::Text.list(), None, move |r, fields, name| {
        Some(fields.has(name).then(|| command(r, fields, name, example)))
    })
    .omitted()
    .shown_length(Some(1), None)
    .example(example)
}

/// Reads a required command line, and never quotes it.
fn command(r: &mut Reader, fields: &Fields<'_>, name: &str, example: &str) -> Vec<String> {
    let command = r.sequence(fields, name, argument).unwrap_or_default();
    let path = fields.path(name);
    let advice = format!("Write the executable and its arguments, for example [{example}].");
    if !r.is_broken(&path) {
        match command.first() {
            None => r.missing(&path, &advice),
            Some(executable) if executable.starts_with('/') => {}
            Some(_) => r.problem(
                &path,
                Code::Malformed,
                "the command does not start with an absolute path",
                &advice,
            ),
        }
    }
    command
}

/// Line breaks are allowed, for the script of `sh -c`.
fn argument(scalar: Scalar<'_>) -> Result<String, Refusal> {
    if scalar.text.contains('\0') {
        return Err(Refusal::secret(
            "the argument contains a NUL character",
            "Remove that character.",
        ));
    }
    Ok(scalar.text.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(on_acquire: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  \
             vip: {{addresses: [10.77.0.100/24], onAcquire: {on_acquire}}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n"
        ))
    }

    #[test]
    fn the_command_is_stored_except_in_a_rehearsal() {
        let spec = parse(r#"{command: [/bin/sh, -c, "a\nb\n", "", 7]}"#).unwrap();
        let stored = ClusterSpec::parse_stored(&spec.to_yaml()).unwrap();
        let hook = stored.vip.on_acquire.as_ref().unwrap();
        assert_eq!(hook.command, ["/bin/sh", "-c", "a\nb\n", "", "7"]);
        assert_eq!((hook.timeout_seconds, hook.period_seconds), (30, 60));
        let copy = spec.for_rehearsal([10, 77, 0, 11].into());
        assert!(!copy.to_yaml().contains("onAcquire"));
    }

    #[test]
    fn mistakes_are_refused_without_quoting_the_command() {
        for (text, field) in [
            ("{}", "command"),
            ("{command: []}", "command"),
            ("{command: [c4nary]}", "command"),
            (r#"{command: [/a, "c4nary\0"]}"#, "command[1]"),
            ("{command: [/a], timeoutSeconds: 0}", "timeoutSeconds"),
            ("{command: [/a], periodSeconds: 3601}", "periodSeconds"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(
                error.contains(&format!("spec.vip.onAcquire.{field}:")),
                "{error}"
            );
            assert!(!error.contains("c4nary"), "{error}");
        }
    }
}
