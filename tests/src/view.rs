//! Reads the cluster's state from its agents and from the kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use khactl_lab::VIP;
use khactl_model::component::ComponentName;
use khactl_model::spec::ClusterSpec;
use khactl_model::status::{ClusterStatus, Problem};
use serde::Deserialize;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::{LONG, SOON, until};

/// The names of the supervised processes of a control-plane host.
pub const COMPONENTS: [&str; 5] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "khavip",
];

/// Whether a problem marks a host or a link as impaired. Such a problem outlasts its fault by up to four minutes.
pub fn is_impairment(problem: &Problem) -> bool {
    ["KHA3110", "KHA3111", "KHA3112"].contains(&problem.code.as_str())
}

impl Cluster {
    /// The JSON status from a host's agent; `None` if it does not answer.
    pub fn status_json(&self, host: &str) -> Option<Value> {
        let mut command = self.lab().host(host).ok()?.exec("khactl").ok()?;
        let answer = command.args(["status", "-o", "json"]).output().ok()?;
        serde_json::from_slice(&answer.stdout).ok()
    }

    /// The same, read into its type.
    pub fn status(&self, host: &str) -> Option<ClusterStatus> {
        ClusterStatus::deserialize(self.status_json(host)?).ok()
    }

    /// The leader's status, found through any host that knows the leader.
    pub fn leaders_status(&self) -> Option<ClusterStatus> {
        self.names().iter().find_map(|host| {
            let status = self.status(host)?;
            let leader = status.leader.clone()?;
            self.status(&leader)
                .filter(|status| status.leader.as_deref() == Some(leader.as_str()))
        })
    }

    /// Waits until the leader's status satisfies a condition, and returns that status. A single read is not enough: there is no
    /// status during an election, and the hosts' reports arrive about once a second.
    #[track_caller]
    pub fn await_status(
        &self,
        what: &str,
        holds: impl Fn(&ClusterStatus) -> bool,
    ) -> ClusterStatus {
        until(what, SOON, || self.leaders_status().filter(&holds))
    }

    /// Waits for any status from the leader. Use it only for replicated state, not for what the hosts report.
    #[track_caller]
    pub fn await_leaders_status(&self) -> ClusterStatus {
        self.await_status("the leader gives a status", |_| true)
    }

    /// Waits until the leader's status has no problem with that code.
    #[track_caller]
    pub fn await_no_problem(&self, code: &str) {
        self.await_status(&format!("{code} is gone"), |status| {
            status.problems.iter().all(|found| found.code != code)
        });
    }

    /// Waits for a problem with that code whose text contains `part`. Others with the same code may come first.
    #[track_caller]
    pub fn await_problem_about(&self, code: &str, part: &str) {
        self.await_status(&format!("{code} mentions {part:?}"), |status| {
            let mut problems = status.problems.iter();
            problems.any(|found| found.code == code && found.text.contains(part))
        });
    }

    /// Waits until a host's agent answers that it is not a member, as it does after a reset.
    #[track_caller]
    pub fn await_idle(&self, host: &str) {
        until(&format!("the agent of {host} is idle"), SOON, || {
            self.khactl(host, &["status"]).stderr.find("KHA3050")
        });
    }

    /// Waits until every host could take the VIP over, which "ready" does not imply. Returns the holder.
    #[track_caller]
    pub fn await_whole_lease(&self, hosts: usize) -> String {
        until("every host could hold the VIP", SOON, || {
            self.whole_lease(hosts)
        })
    }

    /// Waits until a host runs every component, and returns their PIDs. Also waits for khad's short-lived helper to exit, which is
    /// named khavip too.
    #[track_caller]
    pub fn await_components(&self, host: &str) -> BTreeMap<String, Vec<u32>> {
        until(&format!("{host} runs every component"), SOON, || {
            let pids = self.component_pids(host);
            (pids.len() == COMPONENTS.len() && pids["khavip"].len() == 1).then_some(pids)
        })
    }

    /// The leader's name; waits for one.
    #[track_caller]
    pub fn leader(&self) -> String {
        until("the agents have a leader", SOON, || {
            self.leaders_status()?.leader
        })
    }

    /// The hosts that have the VIP on their interface. Panics if there are two. Hosts are read one after another, so two count only if
    /// a second pass finds both again.
    #[track_caller]
    pub fn holders(&self) -> Vec<String> {
        let scan = || -> Vec<String> {
            self.lab()
                .hosts()
                .iter()
                .filter(|host| {
                    host.addresses()
                        .is_ok_and(|addresses| addresses.contains(&IpAddr::V4(VIP)))
                })
                .map(|host| host.name().to_owned())
                .collect()
        };
        let first = scan();
        if first.len() < 2 {
            return first;
        }
        let second = scan();
        let both: Vec<_> = first.iter().filter(|host| second.contains(host)).collect();
        assert!(both.len() < 2, "the VIP is on several hosts: {both:?}");
        second
    }

    /// The one host that has the VIP; waits for it.
    #[track_caller]
    pub fn holder(&self) -> String {
        until("exactly one host holds the VIP", SOON, || {
            match self.holders().as_slice() {
                [one] => Some(one.clone()),
                _ => None,
            }
        })
    }

    /// Waits until all `hosts` hosts are ready, and only the holder in the leader's status has the VIP. The leader trusts a host's last
    /// report for a few seconds, so call [`Cluster::await_silent`] first after killing a host.
    #[track_caller]
    pub fn await_ready(&self, hosts: usize) {
        until(&format!("all {hosts} hosts are ready"), LONG, || {
            let status = self.leaders_status()?;
            let ready = status
                .hosts
                .iter()
                .filter(|host| host.state == "ready")
                .count();
            let holder = status.vip.holder?;
            let all = status.hosts.len() == hosts && ready == hosts && self.holders() == [holder];
            all.then_some(())
        });
        self.step(&format!("all {hosts} hosts are ready"));
    }

    /// Waits until the leader has noticed that a host is silent.
    #[track_caller]
    pub fn await_silent(&self, host: &str) {
        until(&format!("the status calls {host} silent"), SOON, || {
            let status = self.leaders_status()?;
            let found = status.hosts.into_iter().find(|found| found.name == host)?;
            (found.state == "silent").then_some(())
        });
    }

    /// Cuts a host's power and starts it again; returns when all `hosts` hosts are ready.
    #[track_caller]
    pub fn reboot(&self, host: &str, hosts: usize) {
        self.step(&format!("{host} loses its power and comes back"));
        self.host(host).kill().expect("a power cut");
        self.await_silent(host);
        self.host(host).start().expect("a boot");
        self.await_ready(hosts);
    }

    /// A problem with that code in the leader's status.
    pub fn problem(&self, code: &str) -> Option<Problem> {
        let problems = self.leaders_status()?.problems;
        problems.into_iter().find(|found| found.code == code)
    }

    /// Waits until the first `hosts` hosts run with the active spec's values of the flags that tests roll out, and the leader has
    /// nothing left to do.
    #[track_caller]
    pub fn await_rollout(&self, hosts: usize) {
        let (_, text) = self.active_spec(&self.leader());
        let spec = ClusterSpec::parse(&text).expect("the active spec");
        let mut flags = vec!["v"];
        // With `encryptSecrets`, khactl sets this flag itself.
        flags.extend((!spec.security.encrypts()).then_some("encryption-provider-config"));
        let has_them = |host: &str, component: ComponentName| {
            let wanted = spec.control_plane.extra_args(component)?;
            let pid = *self.component_pids(host).get(component.as_str())?.first()?;
            let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
            let value = |flag: &str| {
                let prefix = format!("--{flag}=");
                line.split('\0').find_map(|word| word.strip_prefix(&prefix))
            };
            flags
                .iter()
                .all(|flag| value(flag) == wanted.get(*flag).map(String::as_str))
                .then_some(())
        };
        until("the rollout has finished", LONG, || {
            for host in &self.names()[..hosts] {
                has_them(host, ComponentName::KubeApiserver)?;
                has_them(host, ComponentName::KubeScheduler)?;
            }
            self.leaders_status()?.waiting.is_empty().then_some(())
        });
        self.await_ready(hosts);
    }

    /// The PIDs of a host's components by name, in the machine's PID namespace.
    #[track_caller]
    pub fn component_pids(&self, host: &str) -> BTreeMap<String, Vec<u32>> {
        let mut pids: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for process in self.host(host).processes() {
            if COMPONENTS.contains(&process.name.as_str()) {
                pids.entry(process.name).or_default().push(process.pid);
            }
        }
        for found in pids.values_mut() {
            found.sort_unstable();
        }
        pids
    }
}
