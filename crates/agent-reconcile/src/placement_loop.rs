//! VIP placement on the leader: evaluates the host reports and has the holder transfer the VIP if another host should hold it. It is
//! idle on other hosts.

use std::sync::Arc;
use std::time::Duration;

use khactl_agent_state::current_spec::CurrentSpec;
use khactl_agent_state::member::Member;
use khactl_agent_state::time;
use khactl_agent_vip::transfer;
use khactl_model::automation::{Gatekeeper as _, Mandate, VipMove};
use khactl_plan::{FitnessHistory, Move, PlacementCx, place};

/// Reports come once a second and at every change.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(member: Arc<Member>) {
    let mut placement = PlacementLoop {
        member,
        spec: CurrentSpec::default(),
        fitness: FitnessHistory::default(),
        term: None,
    };
    loop {
        time::tick(CHECK_INTERVAL).await;
        if let Some(wanted) = placement.plan() {
            placement.execute(&wanted).await;
        }
    }
}

struct PlacementLoop {
    member: Arc<Member>,
    /// The active spec, parsed once per revision.
    spec: CurrentSpec,
    fitness: FitnessHistory,
    /// The Raft term in which the hosts were observed.
    term: Option<u64>,
}

impl PlacementLoop {
    fn plan(&mut self) -> Option<Move> {
        let (term, leads) = {
            let status = self.member.cluster.raft.status();
            let status = status.borrow();
            (status.term, status.is_leader)
        };
        if !leads || self.term != Some(term) {
            self.fitness = FitnessHistory::default();
            self.term = leads.then_some(term);
        }
        if !leads {
            return None;
        }
        let now_ms = time::boot_ms();
        let reports = self.member.cluster.reports().aged(now_ms);
        let cluster = Arc::clone(&self.member.cluster);
        cluster.replica.read(|machine| {
            let state = machine.state();
            let spec = self.spec.of(state)?;
            self.fitness.observe(state, &reports, now_ms);
            place(&PlacementCx {
                spec: &spec,
                state,
                reports: &reports,
                fitness: &self.fitness,
                health: &self.member.health.current(),
                now_ms,
            })
        })
    }

    async fn execute(&mut self, wanted: &Move) {
        let state = self.member.cluster.state();
        let Some(holder) = state.host_by_id(wanted.from) else {
            return;
        };
        // A holder that moves the VIP itself uses the same subject. The leaderships of a vacated host have a limit of their own.
        let subject = if wanted.action == VipMove::VacateHost {
            "vip"
        } else {
            holder.name.as_str()
        };
        let Some(permit) = self.member.permit(wanted.action, subject, &wanted.why) else {
            return;
        };
        let planned = wanted.action != VipMove::MoveVip;
        let (cluster, mandate) = (&self.member.cluster, Mandate::Gate(permit.clone()));
        let outcome = transfer::hand_over(cluster, holder, wanted.to, planned, &mandate).await;
        self.member.finished(&permit.untyped());
        match outcome {
            Ok(true) => {
                self.fitness.moved(wanted.to, time::boot_ms());
                let message = format!("{} gave up the VIP", holder.name);
                self.member.acted(permit, &holder.name, message);
                tracing::info!(
                    from = wanted.from,
                    to = wanted.to,
                    reason = wanted.why,
                    "transferring the VIP"
                );
            }
            Ok(false) => tracing::info!(from = wanted.from, "the VIP has already moved"),
            Err(error) => tracing::warn!(refused = %error, "the VIP transfer failed"),
        }
    }
}
