//! `spec.nodes.fencing`: the commands that switch a lost node off and on, and when they run.

use serde::Serialize;

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::on_acquire::command;
use super::repair::{interval, with_unit};
use super::scalars;

const TIMEOUT_S: u32 = 60;
/// Also the minimum, because a healthy kubelet renews its Lease only every 10 s.
const DELAY_S: u32 = 15;
const SHUTDOWN_GRACE_S: u32 = 600;
const STARTUP_GRACE_S: u32 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(transparent)]
struct Seconds(#[serde(serialize_with = "with_unit")] u32);

/// `spec.nodes.fencing`
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(transform = super::schema::all_optional))]
pub struct FencingSpec {
    /// The absolute path of an executable on every member, followed by its arguments. It runs as root, powers off the node in
    /// `KHACTL_NODE`, and exits with 0 only if it has verified that the node is off. Required.
    #[cfg_attr(feature = "schema", schemars(length(min = 1), extend("items" = super::schema::strings(&["/etc/khactl/power-off"]))))]
    pub command: Vec<String>,
    /// The command that `khactl node check-fencing` runs. It must switch nothing off.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(length(min = 1), extend("items" = super::schema::strings(&["/etc/khactl/power-status"]))))]
    pub check_command: Option<Vec<String>>,
    /// The command that powers a node on again after an automatic fence has deleted its Pods. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(length(min = 1), extend("items" = super::schema::strings(&["/etc/khactl/power-on"]))))]
    pub power_on_command: Option<Vec<String>>,
    /// The time after which each command is killed and counts as failed.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 600), extend("default" = TIMEOUT_S)))]
    pub timeout_seconds: u32,
    /// How many nodes may be fenced automatically and not be back in service. The default is a tenth of the nodes, and at least one.
    /// Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 5000)))]
    pub max_fenced: Option<u16>,
    /// How long a node must be lost, and its Lease unrenewed, before it is powered off, from 15s to 24h.
    /// The default is 15s. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    delay: Option<Seconds>,
    /// How long a node that has announced its shutdown is not fenced, from 1s to 24h.
    /// The default is 10m. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    shutdown_grace: Option<Seconds>,
    /// How long no node is fenced after all members have started anew, from 1s to 24h.
    /// The default is 5m. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    startup_grace: Option<Seconds>,
}

impl FencingSpec {
    pub fn delay_ms(&self) -> u64 {
        milliseconds(self.delay, DELAY_S)
    }

    pub fn shutdown_grace_ms(&self) -> u64 {
        milliseconds(self.shutdown_grace, SHUTDOWN_GRACE_S)
    }

    pub fn startup_grace_ms(&self) -> u64 {
        milliseconds(self.startup_grace, STARTUP_GRACE_S)
    }
}

fn milliseconds(given: Option<Seconds>, default_s: u32) -> u64 {
    u64::from(given.map_or(default_s, |seconds| seconds.0)) * 1_000
}

fn delay(scalar: Scalar<'_>) -> Result<u32, Refusal> {
    let seconds = interval(scalar)?;
    if seconds < DELAY_S {
        return Err(Refusal::out_of_range(
            "it is too short to tell whether a kubelet still renews its Lease",
            "Write 15s or more.",
        ));
    }
    Ok(seconds)
}

pub(super) fn read(r: &mut Reader, nodes: &Fields<'_>) -> Option<FencingSpec> {
    if !nodes.has("fencing") {
        return None;
    }
    let known = [
        "command",
        "checkCommand",
        "powerOnCommand",
        "timeoutSeconds",
        "maxFenced",
        "delay",
        "shutdownGrace",
        "startupGrace",
    ];
    let fields = r.section(nodes, "fencing", &known);
    let power_off = command(r, &fields, "command", "/etc/khactl/power-off");
    let check_command = fields
        .has("checkCommand")
        .then(|| command(r, &fields, "checkCommand", "/etc/khactl/power-status"));
    if !power_off.is_empty() && check_command.as_ref() == Some(&power_off) {
        r.problem(
            &fields.path("checkCommand"),
            super::problem::Code::Malformed,
            "it is the same as `command`, so a check would power off every node",
            "Write a command that only reads the power state.",
        );
    }
    let power_on_command = fields
        .has("powerOnCommand")
        .then(|| command(r, &fields, "powerOnCommand", "/etc/khactl/power-on"));
    let count = scalars::number("a number of nodes", 1_u16..=5_000);
    let seconds = scalars::number("a number of seconds", 1_u32..=600);
    Some(FencingSpec {
        command: power_off,
        check_command,
        power_on_command,
        max_fenced: r.optional(&fields, "maxFenced", count),
        delay: r.optional(&fields, "delay", delay).map(Seconds),
        shutdown_grace: r.optional(&fields, "shutdownGrace", interval).map(Seconds),
        startup_grace: r.optional(&fields, "startupGrace", interval).map(Seconds),
        timeout_seconds: r.value(&fields, "timeoutSeconds", TIMEOUT_S, seconds),
    })
}

#[cfg(test)]
mod tests {
    use crate::spec::{ClusterSpec, SpecProblems, ValidSpec};

    fn parse(fencing: &str) -> Result<ValidSpec, SpecProblems> {
        ClusterSpec::parse(&format!(
            "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {{name: a}}\nspec:\n  vip: {{addresses: [10.77.0.100/24]}}\n  \
             controlPlane: {{kubernetesVersion: v1.34.3, bundle: /b}}\n  nodes: {{bundle: /n, fencing: {fencing}}}\n"
        ))
    }

    #[test]
    fn the_commands_are_stored_except_in_a_rehearsal() {
        let spec = parse("{command: [/a, 'off'], checkCommand: [/a, check], delay: 2m}").unwrap();
        let stored = ClusterSpec::parse_stored(&spec.to_yaml()).unwrap();
        assert_eq!(stored, spec);
        let fencing = stored.nodes.as_ref().unwrap().fencing.as_ref().unwrap();
        assert_eq!(fencing.command, ["/a", "off"]);
        assert_eq!(fencing.timeout_seconds, 60);
        assert_eq!(fencing.delay_ms(), 120_000);
        assert!(!spec.to_yaml().contains("shutdownGrace"));
        let copy = spec.for_rehearsal([10, 77, 0, 11].into());
        assert!(!copy.to_yaml().contains("checkCommand"));
    }

    #[test]
    fn mistakes_are_refused_without_quoting_a_command() {
        for (text, field) in [
            ("{checkCommand: [/c4nary]}", "command"),
            ("{command: [c4nary]}", "command"),
            ("{command: [/a], checkCommand: []}", "checkCommand"),
            (
                "{command: [/c4nary], checkCommand: [/c4nary]}",
                "checkCommand",
            ),
            (
                "{command: [/a], powerOnCommand: [c4nary]}",
                "powerOnCommand",
            ),
            ("{command: [/a], delay: 14s}", "delay"),
            ("{command: [/a], maxFenced: 0}", "maxFenced"),
            ("{command: [/a], timeoutSeconds: 0}", "timeoutSeconds"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            let path = format!("spec.nodes.fencing.{field}:");
            assert!(
                error.contains(&path) && !error.contains("c4nary"),
                "{error}"
            );
        }
    }
}
