//! A component's arguments as `--name=value`, which the operator's `extraArgs` override by name.

use khactl_model::component::ComponentName;
use khactl_model::spec::{ExtraArgs, LeaderElection, duration_text};
use khactl_model::state::{Stage, minor_of};

use crate::host::cx::Cx;

/// Arguments in the order in which they were set.
#[derive(Debug, Default)]
pub(crate) struct Flags(Vec<(String, String)>);

impl Flags {
    pub(crate) fn set(&mut self, name: &str, value: impl Into<String>) -> &mut Self {
        self.0.push((name.to_owned(), value.into()));
        self
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.0.retain(|(known, _)| known != name);
    }

    pub(crate) fn leader_election(&mut self, times: LeaderElection) -> &mut Self {
        self.set(
            "leader-elect-lease-duration",
            duration_text(times.lease_duration_ms),
        )
        .set(
            "leader-elect-renew-deadline",
            duration_text(times.renew_deadline_ms),
        )
        .set(
            "leader-elect-retry-period",
            duration_text(times.retry_period_ms),
        )
    }

    /// Adds what all Kubernetes components get from an upgrade and from `spec.security`.
    pub(crate) fn kubernetes(&mut self, cx: &Cx<'_>, component: ComponentName) {
        if let Some((upgrade, Stage::Emulated)) = cx.state.upgraded(cx.host.id, component) {
            self.set("emulated-version", minor_of(&upgrade.from.kubernetes));
        }
        if !cx.spec.security.profiles() {
            self.set("profiling", "false");
        }
        if cx.spec.security.has_controller_certificates()
            && component != ComponentName::KubeApiserver
        {
            let pki = cx.paths.pki(component.as_str());
            self.set("tls-cert-file", format!("{pki}/serving.crt"))
                .set("tls-private-key-file", format!("{pki}/serving.key"));
        }
    }

    /// Merges in the operator's arguments. Each replaces the default of the same name in place; the rest are appended, sorted by name.
    pub(crate) fn over(self, extra: &ExtraArgs) -> Vec<String> {
        let mut args: Vec<String> = Vec::with_capacity(self.0.len() + extra.len());
        for (name, value) in &self.0 {
            let values = match extra.all(name) {
                [] => std::slice::from_ref(value),
                overridden => overridden,
            };
            args.extend(values.iter().map(|value| ["--", name, "=", value].concat()));
        }
        for (name, value) in extra.each() {
            if !self.0.iter().any(|(known, _)| known == name) {
                args.push(format!("--{name}={value}"));
            }
        }
        args
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operators_argument_takes_the_place_of_the_one_it_overrides() {
        let mut flags = Flags::default();
        flags.set("a", "1").set("b", "2");
        let mut extra = ExtraArgs::default();
        extra.set("b", vec!["5".to_owned(), "3".to_owned()]);
        extra.set("v", vec!["4".to_owned(), "2".to_owned()]);
        assert_eq!(
            flags.over(&extra),
            ["--a=1", "--b=5", "--b=3", "--v=4", "--v=2"]
        );
    }
}
