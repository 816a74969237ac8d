//! Asks the node's gate on behalf of one plan.

use khactl_model::automation::{Action, Gate, Mandate, Permit, Policy, Refusal};

use super::Effect;

#[derive(Debug)]
pub struct Permits<'a> {
    gate: &'a mut Gate,
    policy: Policy,
    wall_ms: u64,
    pub(super) rebuild_refusal: Option<Refusal>,
}

impl<'a> Permits<'a> {
    /// The gate outlives a reboot, so it uses the wall clock.
    pub fn new(gate: &'a mut Gate, policy: Policy, wall_ms: u64) -> Self {
        Self {
            gate,
            policy,
            wall_ms,
            rebuild_refusal: None,
        }
    }

    pub(super) fn ask(&mut self, action: Action, subject: &str, evidence: &str) -> Option<Permit> {
        let answer = self
            .gate
            .permit(&self.policy, action, subject, evidence, self.wall_ms);
        if action == Action::RebuildContainerd {
            self.rebuild_refusal = answer.as_ref().err().copied();
        }
        answer.ok()
    }

    pub(super) fn remove_kubelet_file(
        &mut self,
        file: &'static str,
        evidence: &str,
    ) -> Option<Effect> {
        let permit = self.ask(Action::RepairKubelet, file, evidence)?;
        Some(Effect::RemoveKubeletFile(file, Mandate::Gate(permit)))
    }
}
