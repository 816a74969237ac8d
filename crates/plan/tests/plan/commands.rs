//! Operators' commands on the fake cluster: the checks that khad makes, and then the entry.

use khactl_model::command::{Command, OperationKind};
use khactl_model::component::ComponentName;
use khactl_model::state::GENERATION;
use khactl_model::status::{ClusterStatus, OperationStatus};
use khactl_plan::maintenance::backup::restore::{self, Admission};
use khactl_plan::operation::{self, RestartVerdict};

use crate::fake::FakeCluster;

/// The operation's id, or the code of the refusal.
pub(crate) type Answer = Result<u64, &'static str>;

fn unless_unsafe(verdict: &RestartVerdict, code: &'static str) -> Result<(), &'static str> {
    match verdict {
        RestartVerdict::Unsafe(_) => Err(code),
        _ => Ok(()),
    }
}

impl FakeCluster {
    pub(crate) fn restart(&mut self, component: ComponentName) -> Answer {
        if self.state.running(OperationKind::Restart).is_none() {
            unless_unsafe(
                &self.as_leader(|cx| operation::check_restart(cx, component, "")),
                "KHA2351",
            )?;
        }
        self.try_propose(operation::begin_restart(component, ""))
    }

    pub(crate) fn defragment(&mut self, host: &str) -> Answer {
        unless_unsafe(&self.as_leader(operation::check_defrag), "KHA2601")?;
        self.try_propose(self.as_leader(|cx| operation::begin_defrag(cx, host, None)))
    }

    pub(crate) fn force_repair(&mut self, host: &str) -> Answer {
        let command = self.as_leader(|cx| operation::begin_repair(cx, self.host(host), true));
        self.try_propose(command.map_err(|_| "KHA2601")?)
    }

    /// Gives the API server arguments that it has not had before.
    pub(crate) fn roll_out(&mut self) -> Answer {
        let based_on = self.state.specs.last().unwrap().revision;
        let mut tree = serde_json::to_value(&self.spec).unwrap();
        tree["spec"]["controlPlane"]["apiServer"]["extraArgs"] =
            serde_json::json!({"v": (10 + based_on).to_string()});
        self.try_propose(Command::ChangeArguments {
            based_on,
            yaml: crate::fake::parse(&tree.to_string()).to_yaml(),
            why: String::new(),
        })
    }

    pub(crate) fn restore(&mut self, host: &str, generation: u64) -> Answer {
        let params = [(GENERATION.to_owned(), generation.to_string())].into();
        if restore::admit(&self.state, &params, self.wall_ms()) != Admission::Begin {
            return Err("KHA2352");
        }
        self.try_propose(Command::BeginOperation {
            kind: OperationKind::Restore,
            host_name: host.to_owned(),
            params,
        })
    }

    /// Begins an upgrade or a rotation.
    pub(crate) fn begin_if_idle(&mut self, command: Command) -> Answer {
        let operations = self
            .state
            .running_operations()
            .map(|(id, record)| OperationStatus {
                id,
                kind: record.kind.as_str().to_owned(),
                host: record.host_name.clone(),
                state: "running".to_owned(),
                step: String::new(),
                started_at_ms: record.started_at_ms,
                paused: record.paused,
                waiting: String::new(),
            });
        let status = ClusterStatus {
            operations: operations.collect(),
            ..ClusterStatus::default()
        };
        let (kind, code) = match command {
            Command::Upgrade(_) => (OperationKind::Upgrade, "KHA2704"),
            _ => (OperationKind::Rotate, "KHA2711"),
        };
        if !khactl_plan::maintenance::upgrade::unhealthy(&status, kind).is_empty() {
            return Err(code);
        }
        self.try_propose(command)
    }
}
