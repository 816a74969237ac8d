//! `khactl completion`. The script is clap's, and asks this command for the names of hosts, components and contexts.

use std::time::Duration;

use clap::{ArgMatches, CommandFactory};
use clap_complete::Shell;
use khactl_model::component::ComponentName;
use khactl_model::nodes::{NODE_COMPONENTS, NodeStatus};
use khactl_proto::v1::ListNodesRequest;

use crate::cli::{Cli, Command, Format};
use crate::commands::status;
use crate::connection::Agent;
use crate::contexts::{Contexts, is_plain_name};
use crate::failure::Failure;
use crate::output::{bytes, line};

/// Stands for the word that is being completed.
const CURSOR: &str = "khactl-cursor";
/// The shell waits this long at most. It is enough for a second endpoint to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The start of the script's function in bash and zsh.
const FUNCTION: &str = "_khactl() {\n";
/// It reads the line itself, because bash splits `COMP_WORDS` at the colon of an endpoint.
const BASH: &str = r#"    local line="${COMP_LINE:0:COMP_POINT}" before names
    read -ra before <<<"${line% *}"
    if [[ ${line##* } != -* ]] && names="$("${before[0]}" completion bash -- "${before[@]}" 2>/dev/null)" && [[ -n $names ]]; then
        COMPREPLY=( $(compgen -W "$names" -- "$2") )
        return 0
    fi
"#;
const ZSH: &str = r#"    local -a names
    [[ $PREFIX == -* ]] || names=(${(f)"$(${words[1]} completion zsh -- "${(@Q)words[1,CURRENT-1]}" 2>/dev/null)"})
    if (( $#names )); then
        compadd -a names
        return
    fi
"#;
const FISH: &str = "function __khactl_has_names
    set -g __khactl_names (khactl completion fish -- (commandline -opc) 2>/dev/null)
    set -q __khactl_names[1]
end
complete -c khactl -f -n __khactl_has_names -a '$__khactl_names'
";

#[derive(Debug, PartialEq, Eq)]
enum Names {
    Components,
    Logs,
    Contexts,
    Members,
    Nodes,
    Hosts,
}

pub(super) fn run(shell: Shell, words: &[String]) -> Result<(), Failure> {
    if words.is_empty() {
        return bytes(script(shell).as_bytes());
    }
    let Some((wanted, options)) = wanted(words) else {
        return Ok(());
    };
    // The shell expands what it gets.
    let mut names = names(&wanted, &options)?.into_iter();
    names.try_for_each(|name| {
        if is_plain_name(&name) {
            line(&name)
        } else {
            Ok(())
        }
    })
}

fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "khactl", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    let extended = |lines: &str| script.replacen(FUNCTION, &format!("{FUNCTION}{lines}"), 1);
    match shell {
        Shell::Bash => extended(BASH),
        Shell::Zsh => extended(ZSH),
        Shell::Fish => script + FISH,
        _ => script,
    }
}

/// The kind of name that follows `words`, and the global options among them.
fn wanted(words: &[String]) -> Option<(Names, ArgMatches)> {
    let line = words.iter().map(String::as_str).chain([CURSOR]);
    let parser = Cli::command().ignore_errors(true);
    let all = parser.try_get_matches_from(line).ok()?;
    let mut last = &all;
    while let Some((_, below)) = last.subcommand() {
        last = below;
    }
    let has_cursor = |id: &&str| {
        let values = last.try_get_raw(id).ok().flatten();
        values.is_some_and(|mut values| values.any(|value| value == CURSOR))
    };
    let argument = last.ids().map(clap::Id::as_str).find(has_cursor)?;
    let names = match (all.subcommand_name().unwrap_or_default(), argument) {
        (_, "context") => Names::Contexts,
        ("context", "name") if all.subcommand()?.1.subcommand_name() != Some("add") => {
            Names::Contexts
        }
        ("logs", "component") => Names::Logs,
        ("restart", "component") => Names::Components,
        ("node", "node" | "name") | ("trash", "node") => Names::Nodes,
        ("reboot", "hosts") | ("remove" | "maintenance" | "events", "host") => Names::Hosts,
        ("logs" | "restart" | "repair" | "etcd" | "vip" | "leader", "host") => Names::Members,
        _ => return None,
    };
    Some((names, all))
}

fn names(wanted: &Names, options: &ArgMatches) -> Result<Vec<String>, Failure> {
    let components = ComponentName::ALL.map(ComponentName::as_str).into_iter();
    let components = components.chain(NODE_COMPONENTS).map(str::to_owned);
    match wanted {
        Names::Components => Ok(components.collect()),
        Names::Logs => Ok(components.chain(["khad".to_owned()]).collect()),
        Names::Contexts => Ok(Contexts::load()?.contexts.into_keys().collect()),
        Names::Members | Names::Nodes | Names::Hosts => {
            let endpoints = options.get_many("endpoint").into_iter().flatten();
            let agent = Agent::of(&Cli {
                socket: options.get_one("socket").cloned(),
                endpoint: endpoints.cloned().collect(),
                identity: options.get_one("identity").cloned(),
                context: options.get_one("context").cloned(),
                output: Format::Table,
                command: Command::Network,
            })?;
            super::block_on(async {
                let asked = tokio::time::timeout(TIMEOUT, Box::pin(hosts(&agent, wanted)));
                asked.await.unwrap_or_else(|_| Ok(Vec::new()))
            })
        }
    }
}

async fn hosts(agent: &Agent, wanted: &Names) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    if *wanted != Names::Nodes {
        let members = status::read(agent).await?.hosts;
        names.extend(members.into_iter().map(|host| host.name));
    }
    // A cluster without nodes refuses.
    if *wanted != Names::Members
        && let Ok(answer) = agent.node_list().await?.list(ListNodesRequest {}).await
    {
        let nodes: Vec<NodeStatus> =
            serde_json::from_str(&answer.get_ref().json).unwrap_or_default();
        names.extend(nodes.into_iter().map(|node| node.name));
    }
    names.sort();
    names.dedup();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_place_in_the_command_line_decides_the_kind_of_name() {
        for (line, expected) in [
            ("logs", Some(Names::Logs)),
            ("logs etcd --host", Some(Names::Members)),
            ("restart --yes", Some(Names::Components)),
            ("--endpoint a:9443 vip transfer", Some(Names::Members)),
            ("reboot cp1", Some(Names::Hosts)),
            ("maintenance begin", Some(Names::Hosts)),
            ("node fence", Some(Names::Nodes)),
            ("node move", Some(Names::Nodes)),
            ("--context", Some(Names::Contexts)),
            ("config edit --context", Some(Names::Contexts)),
            ("context use", Some(Names::Contexts)),
            ("context add", None),
            ("logs etcd", None),
            ("logs --lines", None),
            ("config apply -f", None),
            ("token create --host", None),
            ("vip", None),
        ] {
            let words = ["khactl"].into_iter().chain(line.split(' '));
            let words: Vec<_> = words.map(str::to_owned).collect();
            assert_eq!(wanted(&words).map(|(names, _)| names), expected, "{line}");
        }
    }

    #[test]
    fn each_packaged_script_asks_for_the_names() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            assert!(script(shell).contains(&format!("completion {shell} -- ")));
        }
    }
}
