//! What an operator types while the faults last.

use khactl_tests::{Cluster, Running, SPEC};

use crate::schedule::Command;

/// An operation that takes longer continues without its command.
const TIMEOUT: &str = "90s";

/// The cluster's spec. Without `repair`, automatic repairs keep their default rate limit.
pub(crate) fn spec(cluster: &Cluster, verbosity: usize, repair: bool) -> String {
    let base = cluster.spec().yaml();
    let repair = if repair {
        "  repair: {minInterval: 1s}\n"
    } else {
        ""
    };
    format!("{base}    scheduler: {{extraArgs: {{v: '{verbosity}'}}}}\n{repair}")
}

/// Returns the command's row in the report, and its process.
pub(crate) fn start(
    cluster: &Cluster,
    host: &str,
    command: Command,
    repair: bool,
) -> (String, Running) {
    let names = cluster.names();
    let (verb, rest) = match command {
        Command::TransferLeader(to) => ("leader transfer".to_owned(), names[to].clone()),
        Command::TransferVip(to) => ("vip transfer".to_owned(), names[to].clone()),
        Command::Restart(component) => (
            "restart".to_owned(),
            format!("{component} --timeout {TIMEOUT}"),
        ),
        Command::ApplyConfig { verbosity } => {
            cluster.write(host, SPEC, &spec(cluster, verbosity, repair));
            ("config apply".to_owned(), format!("-f {SPEC}"))
        }
        Command::CreateToken => ("token create".to_owned(), String::new()),
        Command::Repair(target) => (
            "repair".to_owned(),
            format!("{} --timeout {TIMEOUT}", names[target]),
        ),
        Command::Etcd("defrag") => ("etcd defrag".to_owned(), format!("--timeout {TIMEOUT}")),
        Command::Etcd(verb) => (format!("etcd {verb}"), String::new()),
    };
    let line = format!("{verb} {rest}");
    cluster.step(&format!("  {host}: khactl {line}"));
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let running = cluster.start(host, "khactl", &arguments);
    (verb, running)
}
