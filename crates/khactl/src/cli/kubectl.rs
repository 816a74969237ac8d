//! The arguments of `khactl kubectl`.

use std::ffi::OsString;

use clap::{Args, Parser as _};

use super::{Cli, Command};

/// `khactl kubectl`
#[derive(Debug, Args)]
pub struct KubectlArgs {
    /// Passed to kubectl unchanged; khactl's own options must precede the word kubectl
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "ARG"
    )]
    pub arguments: Vec<OsString>,
}

impl Cli {
    /// Parses a command line. Everything after the command `kubectl` is kubectl's, also what clap would take for a global option.
    pub(crate) fn read(arguments: &[OsString]) -> Result<Self, clap::Error> {
        // The word may also be an option's value, or an argument of another command.
        for at in (1..arguments.len()).filter(|&at| arguments[at] == "kubectl") {
            let (own, rest) = arguments.split_at(at + 1);
            if let Ok(mut cli) = Self::try_parse_from(own)
                && let Command::Kubectl(kubectl) = &mut cli.command
            {
                kubectl.arguments = rest.to_vec();
                return Ok(cli);
            }
        }
        Self::try_parse_from(arguments)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Format;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn everything_after_the_command_is_passed_on() {
        for own in ["khactl kubectl", "khactl --socket kubectl kubectl"] {
            for rest in [
                "",
                "--help",
                "-o json get pods",
                "--socket x --endpoint y",
                "-- a",
                "exec kubectl -- kubectl -oyaml",
            ] {
                let cli = Cli::read(&words(&format!("{own} {rest}"))).unwrap();
                assert!(cli.output == Format::Table && cli.endpoint.is_empty());
                let Command::Kubectl(kubectl) = cli.command else {
                    panic!("{own} {rest}");
                };
                assert_eq!(kubectl.arguments, words(rest));
            }
        }
        let other = Cli::read(&words("khactl lab exec cp1 -- kubectl get pods")).unwrap();
        assert!(matches!(other.command, Command::Lab(_)));
    }
}
