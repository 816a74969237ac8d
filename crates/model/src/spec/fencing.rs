//! `spec.nodes.fencing`: the commands that switch a lost node off and on, and when they run.

use super::fields::{Fields, Reader, Refusal, Scalar};
use super::form::{Form, number, text};
use super::on_acquire::{command_line, optional_command_line};
use super::repair::{interval, with_unit};
use super::rule::Rule;
use super::section::section;

/// Also the minimum, because a healthy kubelet renews its Lease only every 10 s.
const DELAY_S: u32 = 15;
const SHUTDOWN_GRACE_S: u32 = 600;
const STARTUP_GRACE_S: u32 = 300;

section! {
    /// `spec.nodes.fencing`
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct FencingSpec {
        /// The absolute path of an executable on every member, followed by its arguments. It runs
        /// as root, powers off the node in `KHACTL_NODE`, and exits with 0 only if it has verified
        /// that the node is off.
        pub command: Vec<String> = command_line("/etc/khactl/power-off"),
        /// The command that `khactl node check-fencing` runs. It must switch nothing off.
        pub check_command: Option<Vec<String>> = optional_command_line("/etc/khactl/power-status"),
        /// The command that powers a node on again after an automatic fence has deleted its Pods.
        pub power_on_command: Option<Vec<String>> = optional_command_line("/etc/khactl/power-on"),
        /// The time after which each command is killed and counts as failed.
        pub timeout_seconds: u32 = number("a number of seconds", 1..=600).or(60),
        /// How many nodes may be fenced automatically and not be back in service. The default is a
        /// tenth of the nodes, and at least one.
        pub max_fenced: Option<u16> = number("a number of nodes", 1..=5_000).optional(),
        /// How long a node must be lost, and its Lease unrenewed, before it is powered off, from
        /// 15s to 24h. The default is 15s.
        delay: Option<u32> = seconds(text(delay)),
        /// How long a node that has announced its shutdown is not fenced, from 1s to 24h. The
        /// default is 10m.
        shutdown_grace: Option<u32> = seconds(text(interval)),
        /// How long no node is fenced after all members have started anew, from 1s to 24h. The
        /// default is 5m.
        startup_grace: Option<u32> = seconds(text(interval)),
    }
    then check
}

impl FencingSpec {
    pub fn delay_ms(&self) -> u64 {
        in_ms(self.delay, DELAY_S)
    }

    pub fn shutdown_grace_ms(&self) -> u64 {
        in_ms(self.shutdown_grace, SHUTDOWN_GRACE_S)
    }

    pub fn startup_grace_ms(&self) -> u64 {
        in_ms(self.startup_grace, STARTUP_GRACE_S)
    }
}

fn in_ms(given: Option<u32>, default_s: u32) -> u64 {
    u64::from(given.unwrap_or(default_s)) * 1_000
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

fn seconds(form: Form<u32>) -> Rule<Option<u32>> {
    form.optional()
        .written_as(|seconds| with_unit(seconds.unwrap_or_default()))
}

fn check(r: &mut Reader, fields: &Fields<'_>, read: &mut FencingSpec) {
    if !read.command.is_empty() && read.check_command.as_ref() == Some(&read.command) {
        r.problem(
            &fields.path("checkCommand"),
            super::problem::Code::Malformed,
            "it is the same as `command`, so a check would power off every node",
            "Write a command that only reads the power state.",
        );
    }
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
