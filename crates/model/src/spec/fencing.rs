//! `spec.nodes.fencing`: the command that powers off a lost node.

use serde::Serialize;

use super::fields::{Fields, Reader};
use super::on_acquire::command;
use super::scalars;

const TIMEOUT_S: u32 = 60;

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
    /// The time after which either command is killed and counts as failed.
    #[cfg_attr(feature = "schema", schemars(range(min = 1, max = 600), extend("default" = TIMEOUT_S)))]
    pub timeout_seconds: u32,
}

pub(super) fn read(r: &mut Reader, nodes: &Fields<'_>) -> Option<FencingSpec> {
    if !nodes.has("fencing") {
        return None;
    }
    let known = ["command", "checkCommand", "timeoutSeconds"];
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
    let seconds = scalars::number("a number of seconds", 1_u32..=600);
    Some(FencingSpec {
        command: power_off,
        check_command,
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
        let spec = parse("{command: [/a, 'off'], checkCommand: [/a, check]}").unwrap();
        let stored = ClusterSpec::parse_stored(&spec.to_yaml()).unwrap();
        assert_eq!(stored, spec);
        let fencing = stored.nodes.as_ref().unwrap().fencing.as_ref().unwrap();
        assert_eq!(fencing.command, ["/a", "off"]);
        assert_eq!(fencing.timeout_seconds, 60);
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
