//! A cluster under the VIP oracle: its faults, its roles, and what its healthy hosts report.

use std::thread;
use std::time::Duration;

use khactl_errors::codes;
use khactl_lab::measure::now_us;
use khactl_lab::oracle::Oracle;
use khactl_lab::{Fault, VIP};
use khactl_model::status::ClusterStatus;
use khactl_tests::{Cluster, LONG, SOON, is_impairment, until};
use serde_json::Value;

/// The hosts that have the roles; `None` if no host has one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Roles {
    vip: Option<String>,
    agents: Option<String>,
    pub(super) etcd: Option<String>,
}

impl Roles {
    fn hosts(&self) -> [Option<&str>; 3] {
        [&self.vip, &self.agents, &self.etcd].map(Option::as_deref)
    }
}

pub(super) struct Scene {
    oracle: Oracle,
    pub(super) cluster: Cluster,
}

/// Lets time pass, to see that something does not happen.
pub(super) fn observe(time: Duration) {
    thread::sleep(time);
}

impl Scene {
    pub(super) fn up(name: &str, hosts: usize) -> Self {
        Self::form(Cluster::boot(name, hosts))
    }

    pub(super) fn form(cluster: Cluster) -> Self {
        cluster.form_at_once(&cluster.spec());
        Self::of(cluster)
    }

    pub(super) fn of(cluster: Cluster) -> Self {
        let oracle = Oracle::start(cluster.lab(), &[VIP.into()]).unwrap();
        Self { oracle, cluster }
    }

    /// Panics if the VIP has had two holders.
    pub(super) fn finish(self) {
        let answers = self.oracle.answers().unwrap();
        assert!(!answers.spans().is_empty(), "the oracle saw no holder");
        let overlaps = answers.overlaps(Duration::ZERO, Duration::from_micros(now_us()));
        assert!(overlaps.is_empty(), "held twice: {overlaps:?}");
    }

    /// Makes the client every host's gateway.
    pub(super) fn add_gateway(&self) {
        let route = format!(
            "ip route add default via {}",
            self.cluster.lab().client().address()
        );
        for host in self.cluster.names() {
            self.cluster.sh(&host, &route);
        }
        self.await_gateway();
    }

    pub(super) fn await_gateway(&self) {
        self.await_status("every host reaches its gateway", |status| {
            let hosts = status.network.iter().flat_map(|network| &network.hosts);
            hosts
                .filter(|host| host.reaches_gateway == Some(true))
                .count()
                == status.hosts.len()
        });
    }

    pub(super) fn impair(&self, fault: Fault, host: &str) {
        let impairment = fault.on(host);
        self.cluster.step(&impairment.to_string());
        self.cluster.lab().impair(&impairment).unwrap();
    }

    pub(super) fn impair_all(&self, fault: Fault) {
        for host in self.cluster.names() {
            self.impair(fault, &host);
        }
    }

    pub(super) fn heal(&self) {
        self.cluster.step("the faults end");
        self.cluster.lab().heal_all().unwrap();
    }

    pub(super) fn two_others(&self, host: &str) -> (String, String) {
        let mut others = self
            .cluster
            .names()
            .into_iter()
            .filter(|other| other != host);
        (others.next().unwrap(), others.next().unwrap())
    }

    /// The last host without a fault.
    fn healthy_host(&self) -> String {
        let faults = self.cluster.lab().status().unwrap().impairments;
        let mut names = self.cluster.names().into_iter();
        names
            .rfind(|host| faults.iter().all(|fault| fault.host != *host))
            .expect("a healthy host")
    }

    /// Waits for a status on a host without a fault, whichever host leads.
    #[track_caller]
    pub(super) fn await_status(&self, what: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        let host = self.healthy_host();
        until(what, SOON, || self.cluster.status(&host).filter(&holds));
        self.cluster.step(what);
    }

    #[track_caller]
    pub(super) fn await_impaired(&self, host: &str, cause: &str) {
        self.await_status(
            &format!("the status blames the {cause} of {host}"),
            |status| {
                let (mut hosts, mut problems) = (status.hosts.iter(), status.problems.iter());
                hosts.any(|found| found.name == host && found.impaired.as_deref() == Some(cause))
                    && problems
                        .any(|found| found.code == codes::HOST_IMPAIRED && found.host == host)
            },
        );
    }

    /// Waits for a problem whose host and text contain all these parts.
    #[track_caller]
    pub(super) fn await_named(&self, code: &str, parts: &[&str]) {
        self.await_status(&format!("{code} mentions {parts:?}"), |status| {
            let mut problems = status.problems.iter().filter(|found| found.code == code);
            problems.any(|found| {
                parts
                    .iter()
                    .all(|part| found.host == *part || found.text.contains(part))
            })
        });
    }

    /// Waits until no host or link is marked, and all hosts are ready.
    #[track_caller]
    pub(super) fn await_recovered(&self) {
        until("nothing is impaired", LONG + SOON, || {
            let status = self.cluster.leaders_status()?;
            (!status.problems.iter().any(is_impairment)).then_some(())
        });
        self.cluster.await_ready(self.cluster.names().len());
    }

    /// The status of a host's etcd member, from the member itself.
    fn etcd_status(&self, host: &str) -> Value {
        let printed = self
            .cluster
            .sh(host, "etcdctl endpoint status -w json || true");
        serde_json::from_str::<Value>(&printed).unwrap_or_default()[0]["Status"].clone()
    }

    pub(super) fn etcd_term(&self, host: &str) -> u64 {
        self.etcd_status(host)["raftTerm"]
            .as_u64()
            .expect("etcd's term")
    }

    /// The leaders are those that `asked` knows.
    pub(super) fn roles(&self, asked: &str) -> Roles {
        let status = self.cluster.status(asked).unwrap_or_default();
        let leader = self.etcd_status(asked)["leader"].as_u64();
        let mut members = status.etcd.into_iter();
        let etcd = members.find(|member| u64::from_str_radix(&member.member_id, 16).ok() == leader);
        Roles {
            vip: self.cluster.holders().pop(),
            agents: status.leader,
            etcd: etcd.map(|member| member.host),
        }
    }

    /// Gives a host the VIP and both leaderships.
    #[track_caller]
    pub(super) fn gather_roles(&self, host: &str) {
        let commands = [
            ["vip", "transfer"],
            ["leader", "transfer"],
            ["etcd", "move-leader"],
        ];
        until(&format!("{host} has all roles"), SOON, || {
            let roles = self.roles(host);
            let Some(lacking) = roles.hosts().iter().position(|found| *found != Some(host)) else {
                return Some(());
            };
            let [group, verb] = commands[lacking];
            self.cluster.khactl(host, &[group, verb, host]);
            None
        });
        // A successor must be able to take the VIP.
        self.await_status("every host could hold the VIP", |status| {
            let candidates = status
                .hosts
                .iter()
                .filter(|found| found.role != "witness")
                .count();
            candidates < status.hosts.len() || self.cluster.whole_lease(candidates).is_some()
        });
    }

    #[track_caller]
    pub(super) fn await_roles_leave(&self, host: &str) {
        let (what, asked) = (
            format!("other hosts have the roles of {host}"),
            self.healthy_host(),
        );
        until(&what, SOON, || {
            let roles = self.roles(&asked);
            let moved = |found: Option<&str>| found.is_some_and(|found| found != host);
            roles.hosts().into_iter().all(moved).then_some(())
        });
        self.cluster.step(&what);
    }

    #[track_caller]
    pub(super) fn await_vip_leaves(&self, host: &str) {
        until(&format!("the VIP leaves {host}"), SOON, || {
            self.cluster.holders().pop().filter(|holder| holder != host)
        });
    }

    #[track_caller]
    pub(super) fn await_leases_leave(&self, host: &str) {
        let get = "get -n kube-system lease kube-controller-manager kube-scheduler -o jsonpath={.items[*].spec.holderIdentity}";
        until(
            &format!("the controllers' Leases leave {host}"),
            SOON,
            || {
                let holders = self
                    .cluster
                    .kubectl(&get.split(' ').collect::<Vec<_>>())
                    .stdout;
                let others = holders
                    .split_whitespace()
                    .filter(|holder| !holder.starts_with(host));
                (others.count() == 2).then_some(())
            },
        );
    }

    /// The host of each automatic move so far. All hosts must be reachable.
    #[track_caller]
    pub(super) fn moves(&self) -> Vec<String> {
        until("every host lists its events", SOON, || {
            let listed = self.cluster.khactl("cp1", &["events", "--limit=0"]).stdout;
            let history: khactl_model::event::History = serde_json::from_str(&listed).ok()?;
            let moves = history
                .events
                .into_iter()
                .filter(|event| event.kind == "role-moved");
            history
                .unreachable
                .is_empty()
                .then(|| moves.map(|event| event.host).collect())
        })
    }

    /// Panics if a role moves during `work`, which must end its faults.
    #[track_caller]
    pub(super) fn nothing_moves(&self, what: &str, work: impl FnOnce()) {
        self.cluster.step(what);
        let asked = self.healthy_host();
        let before = (self.roles(&asked), self.moves());
        work();
        assert_eq!((self.roles(&asked), self.moves()), before, "{what}");
    }
}
