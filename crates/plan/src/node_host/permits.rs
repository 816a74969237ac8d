//! Asks the node's gate on behalf of one plan.

use khactl_model::automation::{Action, Gate, Permit, Policy, Refusal};

use super::Effect;

/// An automatic action of a plan.
#[derive(Debug, PartialEq, Eq)]
pub struct Permitted {
    pub permit: Permit,
    /// The effect that takes the action.
    pub effect: Effect,
    /// The message of its event.
    pub message: String,
}

#[derive(Debug)]
pub struct Permits<'a> {
    gate: &'a mut Gate,
    policy: Policy,
    wall_ms: u64,
    pub(super) granted: Vec<Permitted>,
    pub(super) rebuild_refusal: Option<Refusal>,
}

impl<'a> Permits<'a> {
    /// The gate outlives a reboot, so it uses the wall clock.
    pub fn new(gate: &'a mut Gate, policy: Policy, wall_ms: u64) -> Self {
        Self {
            gate,
            policy,
            wall_ms,
            granted: Vec::new(),
            rebuild_refusal: None,
        }
    }

    /// Returns the effect if the gate admits it.
    pub(super) fn ask(
        &mut self,
        effect: Effect,
        action: Action,
        subject: &str,
        evidence: &str,
        message: &str,
    ) -> Option<Effect> {
        let answer = self
            .gate
            .permit(&self.policy, action, subject, evidence, self.wall_ms);
        if action == Action::RebuildContainerd {
            self.rebuild_refusal = answer.as_ref().err().copied();
        }
        self.granted.push(Permitted {
            permit: answer.ok()?,
            effect: effect.clone(),
            message: message.to_owned(),
        });
        Some(effect)
    }

    pub(super) fn remove_kubelet_file(
        &mut self,
        file: &'static str,
        evidence: &str,
    ) -> Option<Effect> {
        let (effect, message) = (
            Effect::RemoveKubeletFile(file),
            format!("deleted the kubelet's {file}"),
        );
        self.ask(effect, Action::RepairKubelet, file, evidence, &message)
    }
}
