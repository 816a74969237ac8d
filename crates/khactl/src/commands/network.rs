//! `khactl network`: the links between the members, what each member measures of itself, and the paths of the pod network.

use khactl_errors::codes;
use khactl_errors::problem::Known;
use khactl_model::health::{HostMeasurements, LinkStatus, NetworkStatus};
use khactl_model::status::ClusterStatus;

use super::status;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::{Output, table, warn};
use crate::refusal::parse;

const CONTEXT: &str = "show the network";

pub(super) async fn run(agent: &Agent, output: Output) -> Result<(), Failure> {
    let json = status::fetch_json(agent).await?;
    let status: ClusterStatus = parse(CONTEXT, &json)?;
    let Some(network) = &status.network else {
        return Err(unmeasured(&status));
    };
    let mut codes = status.problems.iter().map(|problem| &problem.code);
    if status.leader.is_none() || codes.any(|code| code == codes::STATUS_PARTIAL) {
        let host = &status.seen_by;
        warn(&format!(
            "no leader answers; this is only what {host} knows"
        ));
    }
    // Pass the agent's JSON through, because a newer agent may send unknown fields.
    let mut value: serde_json::Value = parse(CONTEXT, &json)?;
    if status.pod_network.is_some() {
        value["network"]["pod_network"] = value["pod_network"].take();
    }
    output.show(&value["network"], || render(&status, network))
}

fn unmeasured(status: &ClusterStatus) -> Failure {
    match status.problems.first() {
        // A damaged or removed host reports only that problem.
        Some(only) if status.hosts.is_empty() => {
            Failure::new(&only.code, CONTEXT, &only.text, &only.advice)
        }
        _ => Failure::new(
            codes::CLIENT_VERSION_MISMATCH,
            CONTEXT,
            format!(
                "the status comes from {}, whose khad is too old to measure the links",
                status.seen_by
            ),
            "upgrade khad on every host; until then, `khactl preflight` tests the paths between the members",
        ),
    }
}

fn render(status: &ClusterStatus, network: &NetworkStatus) -> String {
    let sections = [
        matrix(network),
        faults(network),
        hosts(status, network),
        pods(status),
    ];
    let shown: Vec<_> = sections.into_iter().filter(|s| !s.is_empty()).collect();
    shown.join("\n\n")
}

/// A row has the measurements of one host.
fn matrix(network: &NetworkStatus) -> String {
    let names = || network.hosts.iter().map(|host| host.name.as_str());
    let cell = |from: &str, to: &str| {
        let mut links = network.links.iter();
        match links.find(|link| link.from == from && link.to == to) {
            _ if from == to => "-".to_owned(),
            Some(link) => link_cell(link),
            None => "unknown".to_owned(),
        }
    };
    let header: Vec<_> = ["FROM/TO"].into_iter().chain(names()).collect();
    let rows = names().map(|from| {
        let cells = names().map(|to| cell(from, to));
        [from.to_owned()].into_iter().chain(cells).collect()
    });
    table(&header, rows)
}

fn link_cell(link: &LinkStatus) -> String {
    match (link.state.as_str(), link.round_trip_us) {
        ("ok", Some(us)) => milliseconds(us),
        ("ok" | "unknown", _) => link.state.clone(),
        (fault, _) => fault.to_uppercase(),
    }
}

fn faults(network: &NetworkStatus) -> String {
    let faulty = network.links.iter().filter(|link| !link.detail.is_empty());
    let lines: Vec<_> = faulty
        .map(|link| format!("{} to {}: {}", link.from, link.to, link.detail))
        .collect();
    lines.join("\n")
}

fn hosts(status: &ClusterStatus, network: &NetworkStatus) -> String {
    let time = |us: Option<u32>| us.map_or("-".to_owned(), milliseconds);
    let row = |host: &HostMeasurements| {
        let member = status.hosts.iter().find(|it| it.name == host.name);
        let impaired = member.and_then(|member| member.impaired.as_deref());
        let gateway = match host.reaches_gateway {
            Some(true) => "ok",
            Some(false) => "LOST",
            None => "-",
        };
        vec![
            host.name.clone(),
            time(host.disk_us),
            time(host.cpu_us),
            time(host.api_us),
            gateway.to_owned(),
            impaired.unwrap_or("-").to_owned(),
        ]
    };
    let header = [
        "HOST",
        "DISK WRITE",
        "CPU DELAY",
        "API CHECK",
        "GATEWAY",
        "IMPAIRED",
    ];
    table(&header, network.hosts.iter().map(row))
}

/// The faulty paths, and what the leader concludes from them.
fn pods(status: &ClusterStatus) -> String {
    let Some(network) = &status.pod_network else {
        return String::new();
    };
    let mut lines = vec![match network.measured {
        0 => "pod network: no path has been measured".to_owned(),
        all => format!(
            "pod network: {} of {all} measured paths carry full-size packets",
            all.saturating_sub(network.faulty)
        ),
    }];
    let faults = network.faults.iter();
    lines.extend(faults.map(|link| format!("{} to {}: {}", link.from, link.to, link.detail)));
    if network.faulty > network.faults.len() {
        lines.push(format!(
            "and {} more",
            network.faulty - network.faults.len()
        ));
    }
    for found in status
        .problems
        .iter()
        .filter(|found| found.declared().known == Known::Paths)
    {
        let name = format!("{} {}", found.code, found.host);
        lines.push(format!(
            "\n{}: {}\n  try: {}",
            name.trim_end(),
            found.text,
            found.advice
        ));
    }
    lines.join("\n")
}

fn milliseconds(us: u32) -> String {
    format!("{:.1}ms", f64::from(us) / 1e3)
}

#[cfg(test)]
mod tests {
    use khactl_model::nodes::PodNetworkStatus;
    use khactl_model::status::{HostStatus, Problem};

    use super::*;

    #[test]
    fn the_pod_network_has_its_faults_and_only_its_own_problems() {
        let problem = |code: &str| Problem {
            code: code.into(),
            host: "n2".into(),
            subject: String::new(),
            text: "it is blocked".into(),
            advice: "open the port".into(),
        };
        let fault = LinkStatus {
            from: "n1".into(),
            to: "n2".into(),
            detail: "no answer".into(),
            ..LinkStatus::default()
        };
        let status = ClusterStatus {
            pod_network: Some(PodNetworkStatus {
                measured: 6,
                faulty: 4,
                faults: vec![fault],
            }),
            problems: vec![
                problem(codes::OVERLAY_PORT_BLOCKED),
                problem(codes::CRASH_LOOP),
            ],
            ..ClusterStatus::default()
        };
        insta::assert_snapshot!(pods(&status), @r"
        pod network: 2 of 6 measured paths carry full-size packets
        n1 to n2: no answer
        and 3 more

        KHA4307 n2: it is blocked
          try: open the port
        ");
    }

    #[test]
    fn faults_stand_out_in_the_matrix_and_are_explained_below_it() {
        let link = |from: &str, to: &str, state: &str, detail: &str| LinkStatus {
            from: from.into(),
            to: to.into(),
            state: state.into(),
            detail: detail.into(),
            round_trip_us: (state != "unknown").then_some(420),
            late_percent: None,
        };
        let host = |name: &str, disk_us, reaches_gateway| HostMeasurements {
            name: name.into(),
            disk_us,
            cpu_us: disk_us.and(Some(100)),
            api_us: disk_us.and(Some(3_000)),
            reaches_gateway,
        };
        let network = NetworkStatus {
            hosts: vec![
                host("cp1", Some(212_000), Some(false)),
                host("cp2", Some(1_300), Some(true)),
                host("cp3", None, None),
            ],
            links: vec![
                link("cp1", "cp2", "mtu", "loses packets larger than 1,450 bytes"),
                link("cp1", "cp3", "unknown", ""),
                link("cp2", "cp1", "ok", ""),
            ],
        };
        let status = ClusterStatus {
            hosts: vec![HostStatus {
                name: "cp1".into(),
                impaired: Some("disk".into()),
                ..HostStatus::default()
            }],
            ..ClusterStatus::default()
        };
        insta::assert_snapshot!(render(&status, &network), @r"
        FROM/TO  cp1      cp2      cp3
        cp1      -        MTU      unknown
        cp2      0.4ms    -        unknown
        cp3      unknown  unknown  -

        cp1 to cp2: loses packets larger than 1,450 bytes

        HOST  DISK WRITE  CPU DELAY  API CHECK  GATEWAY  IMPAIRED
        cp1   212.0ms     0.1ms      3.0ms      LOST     disk
        cp2   1.3ms       0.1ms      3.0ms      ok       -
        cp3   -           -          -          -        -
        ");
    }
}
