//! Leadership of kube-controller-manager and kube-scheduler while hosts die, pause and are partitioned: two never act at once, and one
//! always takes over.
//!
//! The stub `khactl-witness` replaces both components. khad starts, probes, releases and fences it like the real ones, and it writes a
//! record every 2 ms while it considers itself the leader. Records from a period without a reachable API server count only if the
//! witness still leads afterwards. The time without a leader is printed; only states and counts are asserted.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use khactl_lab::{Cut, LabError, LabHost, Signal};
use khactl_sys::clock;
use khactl_tests::acting::{Disconnection, Term, effective_terms, overlaps, terms};
use khactl_tests::{Availability, BundleCopy, Cluster, HostNetwork, MayFail, SOON, by_tier, until};
use serde_json::Value;

const HOSTS: usize = 3;
const CONTROLLER_MANAGER: &str = "kube-controller-manager";
/// Runs with upstream's renewal period, which is so long that a missing renewal does not prove that the leader is dead.
const SCHEDULER: &str = "kube-scheduler";
/// A pause after which a leader may still consider its Lease valid, and which far exceeds the timeout for a silent host.
const STOPPED: Duration = Duration::from_secs(10);
/// After this time in a healthy cluster, khad has seen its component lead (3 s), and has reported the fence to the leader (1 s), which
/// has passed it to the others (1 s). The Lease of a leader that is lost sooner is correctly left to expire.
const KNOWN: Duration = Duration::from_secs(7);
/// The supervisor and the process that enforces the fence.
const BOTH: [&str; 2] = ["khad", "khavip"];
/// The balancer's port.
const PORT: u16 = 6443;

/// A fault of the host whose witness leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// SIGKILL to the witness.
    ProcessKilled,
    /// A power cut; the host comes back once another leads.
    HostLost,
    /// The host shuts down gracefully; it comes back once another leads.
    HostShutDown,
    /// The host is partitioned from the others until another leads.
    CutOff,
    /// Every process of the host is paused, and later resumed.
    HostStopped,
    /// SIGKILL to khad and khavip; they are started again once another leads.
    BothKilled,
    /// SIGSTOP to khad and khavip; they are resumed once another leads.
    BothStopped,
    /// SIGTERM to khavip, which khad starts again.
    KhavipEnded,
    /// The host's own address is taken away until another leads.
    AddressGone,
    /// UDP and TCP on port 9443 are dropped while the API stays reachable, so the host's next witness leads without a known fence.
    PortsDropped,
}

impl Fault {
    const ALL: [Self; 10] = [
        Self::ProcessKilled,
        Self::CutOff,
        Self::HostStopped,
        Self::BothKilled,
        Self::BothStopped,
        Self::KhavipEnded,
        Self::AddressGone,
        Self::PortsDropped,
        Self::HostShutDown,
        Self::HostLost,
    ];

    /// The scheduler is handled like the controller manager, so it gets only the faults that test process identity and termination.
    const SOME: [Self; 3] = [Self::PortsDropped, Self::CutOff, Self::ProcessKilled];

    /// Whether the same leader or host may still lead afterwards.
    fn may_stay(self) -> bool {
        matches!(self, Self::HostStopped | Self::KhavipEnded)
    }

    /// Whether the others rely on the host's fence instead of waiting for the Lease to expire.
    fn is_fenced(self) -> bool {
        matches!(
            self,
            Self::CutOff
                | Self::BothKilled
                | Self::BothStopped
                | Self::AddressGone
                | Self::HostLost
        )
    }
}

#[test]
fn long_two_leaders_never_act_at_once_and_one_always_takes_over() {
    let rounds = by_tier(1, 1, 20);
    let all = (&Fault::ALL[..], &Fault::SOME[..]);
    let quick = (
        &[Fault::CutOff, Fault::BothStopped, Fault::HostLost][..],
        &[Fault::ProcessKilled][..],
    );
    let (of_controllers, of_scheduler) = by_tier(quick, all, all);
    let cluster = Cluster::boot("e2etakeover", HOSTS);
    let bundle = BundleCopy::make();
    for name in [CONTROLLER_MANAGER, SCHEDULER] {
        bundle.replace(name, Path::new(env!("CARGO_BIN_EXE_khactl-witness")));
    }
    for host in cluster.lab().hosts() {
        prepare(host);
    }
    let spec = cluster.spec().bundle(&bundle.path());
    cluster.form(&spec.scheduler_retry("2s"));
    let availability = Availability::start(&cluster);
    let mut controllers = Trials::of(&cluster, CONTROLLER_MANAGER);
    for &fault in of_controllers {
        for _ in 0..rounds {
            controllers.run(fault);
        }
    }
    let mut scheduling = Trials::of(&cluster, SCHEDULER);
    for &fault in of_scheduler {
        for _ in 0..rounds {
            scheduling.run(fault);
        }
    }
    availability.assert("the takeovers", MayFail::AT_FAILOVER);
    for trials in [&controllers, &scheduling] {
        cluster.step(&format!("takeovers of {}:\n{}", trials.name, trials.report));
        assert_eq!(overlaps(&trials.all()), [""; 0], "two acted at once");
    }
    controllers.clearing_a_paused_leaders_lease_causes_an_overlap();
}

/// The witnesses run as users of their own.
#[track_caller]
fn prepare(host: &LabHost) {
    let directory = host.etc_dir().join("witness");
    let made = fs::create_dir_all(&directory)
        .and_then(|()| fs::set_permissions(&directory, PermissionsExt::from_mode(0o777)));
    if let Err(error) = made {
        panic!("{}: {error}", directory.display());
    }
}

/// The trials of one component.
struct Trials<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    /// The periods in which a witness could reach no API server.
    disconnected: Vec<Disconnection>,
    /// Earlier terms are ignored: the other component's trials also disconnected this one's witnesses, without recording it.
    since: Duration,
    /// One line per trial.
    report: String,
}

impl<'a> Trials<'a> {
    fn of(cluster: &'a Cluster, name: &'static str) -> Self {
        Self {
            cluster,
            name,
            disconnected: Vec::new(),
            since: clock::monotonic(),
            report: String::new(),
        }
    }

    /// Injects a fault on the leader's host, waits until a witness acts, undoes the fault, and waits until the cluster is healthy.
    #[track_caller]
    fn run(&mut self, fault: Fault) {
        let cluster = self.cluster;
        let before = self.known_leader();
        let host = cluster.host(host_of(&before));
        cluster.step(&format!("{fault:?}: {before}"));
        let khavip = host
            .processes_named("khavip")
            .first()
            .map(|first| first.pid);
        let cleared = self.cleared_for_lost();
        let injected_at = clock::monotonic();
        self.inject(fault, host);
        let next = match fault {
            _ if fault.may_stay() => until("somebody acts", SOON, || self.now_acting()),
            // The host's next witness leads while the fault lasts.
            Fault::PortsDropped => self.unguarded(host, &before),
            _ => until("another one acts", SOON, || {
                self.now_acting()
                    .filter(|term| term.identity != before.identity)
            }),
        };
        if fault.is_fenced() {
            // The successor may act before the khad that cleared the Lease has logged it.
            until("a khad says that it cleared the Lease", SOON, || {
                (self.cleared_for_lost() > cleared).then_some(())
            });
        }
        let disconnected_from = self.undo(fault, host, (injected_at, khavip));
        if let Some(from) = disconnected_from {
            let to = served(host);
            self.disconnected.push(Disconnection {
                identity: before.identity.clone(),
                from,
                to,
            });
        }
        cluster.await_ready(HOSTS);
        let after = self.all();
        assert_eq!(overlaps(&after), [""; 0], "{fault:?}: two acted at once");
        // No witness acted between the fault and the first term after it.
        let gap = after
            .iter()
            .find(|term| term.from > injected_at)
            .map(|term| term.from.saturating_sub(injected_at));
        let gap = gap.map_or_else(
            || "nobody took over".to_owned(),
            |gap| format!("another began after {:.2} s", gap.as_secs_f64()),
        );
        let (one, other) = (host_of(&before), host_of(&next));
        let line = format!("{fault:?}: {one} then {other}: {gap}");
        cluster.step(&line);
        self.report.push_str(&line);
        self.report.push('\n');
    }

    #[track_caller]
    fn inject(&self, fault: Fault, host: &LabHost) {
        match fault {
            Fault::ProcessKilled => assert_eq!(host.signal(self.name, Signal::KILL), 1),
            Fault::HostLost => or_panic(host.kill()),
            Fault::HostShutDown => {
                let cleared = self.cleared_by(host);
                or_panic(host.stop(SOON));
                let known = self.cleared_by(host);
                assert!(known > cleared, "the Lease was left to run out");
            }
            Fault::CutOff => {
                let name = host.name();
                let others = self.others(host);
                let cuts: Vec<_> = others
                    .iter()
                    .flat_map(|other| [Cut::new(name, other), Cut::new(other, name)])
                    .collect();
                or_panic(self.cluster.lab().cut_each(&cuts));
            }
            Fault::HostStopped => {
                or_panic(host.pause());
                thread::sleep(STOPPED);
                or_panic(host.resume());
            }
            Fault::BothKilled => assert_eq!(host.signal_each(&BOTH, Signal::KILL), 2),
            Fault::BothStopped => assert_eq!(host.signal_each(&BOTH, Signal::STOP), 2),
            Fault::KhavipEnded => assert_eq!(host.signal("khavip", Signal::TERM), 1),
            Fault::AddressGone => self.address(host, "del"),
            Fault::PortsDropped => {
                // Pause the other witnesses, so that they cannot take over.
                for other in self.others(host) {
                    let other = self.cluster.host(&other);
                    // A host that has just returned may not run every component yet.
                    until("the other one is paused", SOON, || {
                        (other.signal(self.name, Signal::STOP) == 1).then_some(())
                    });
                }
                let wall = "add table inet wall; \
                            add chain inet wall in { type filter hook input priority 0; }; \
                            add chain inet wall out { type filter hook output priority 0; }; \
                            add rule inet wall in udp dport 9443 drop; \
                            add rule inet wall in tcp dport 9443 drop; \
                            add rule inet wall out udp dport 9443 drop; \
                            add rule inet wall out tcp dport 9443 drop";
                self.cluster.run(host.name(), "nft", &[wall]).ok();
            }
        }
    }

    /// Undoes the fault. If the former leader may still be alive, returns the time since which it has reached no API server.
    #[track_caller]
    fn undo(
        &self,
        fault: Fault,
        host: &LabHost,
        (injected_at, khavip): (Duration, Option<u32>),
    ) -> Option<Duration> {
        match fault {
            Fault::ProcessKilled | Fault::HostStopped => None,
            Fault::HostLost | Fault::HostShutDown => {
                // Otherwise its last report would show it as ready while it boots.
                self.cluster.await_silent(host.name());
                or_panic(host.start());
                None
            }
            Fault::CutOff => {
                or_panic(self.cluster.lab().heal_all());
                None
            }
            Fault::BothKilled => {
                until("khad is gone", SOON, || {
                    host.processes_named("khad").is_empty().then_some(())
                });
                self.cluster.start_agent(host.name());
                Some(injected_at)
            }
            Fault::BothStopped => {
                assert_eq!(host.signal_each(&BOTH, Signal::CONT), 2);
                Some(injected_at)
            }
            // The witness reaches the API until that khavip has exited.
            Fault::KhavipEnded => until("khavip has ended", SOON, || {
                let processes = host.processes_named("khavip");
                let ended = processes.iter().all(|process| Some(process.pid) != khavip);
                ended.then(|| Some(clock::monotonic()))
            }),
            Fault::AddressGone => {
                self.address(host, "add");
                None
            }
            Fault::PortsDropped => {
                let wall = ["delete table inet wall"];
                self.cluster.run(host.name(), "nft", &wall).ok();
                None
            }
        }
    }

    /// Waits for a new leader on a host that cannot report its fence, and verifies that its Lease is not cleared.
    #[track_caller]
    fn unguarded(&self, host: &LabHost, before: &Term) -> Term {
        let next = until("the host's next witness acts", SOON, || {
            self.now_acting()
                .filter(|term| term.identity != before.identity && host_of(term) == host.name())
        });
        for other in self.others(host) {
            // Its khad may have replaced one that did not answer.
            self.cluster.host(&other).signal(self.name, Signal::CONT);
        }
        thread::sleep(STOPPED);
        let now = self.acting();
        assert_eq!(now.identity, next.identity, "its Lease was taken from it");
        next
    }

    /// How often the host's khad has cleared the Lease of one of its own exited processes.
    fn cleared_by(&self, host: &LabHost) -> usize {
        self.count_logged(host, "its Lease was cleared")
    }

    /// How often any host has cleared the Lease of a lost host.
    fn cleared_for_lost(&self) -> usize {
        let hosts = self.cluster.lab().hosts().iter();
        hosts
            .map(|host| self.count_logged(host, "a lost host's Lease was cleared"))
            .sum()
    }

    fn count_logged(&self, host: &LabHost, text: &str) -> usize {
        let log = fs::read_to_string(host.log_dir().join("khad.log")).unwrap_or_default();
        log.lines()
            .filter(|line| line.contains(text) && line.contains(self.name))
            .count()
    }

    fn others(&self, host: &LabHost) -> Vec<String> {
        let mut names = self.cluster.names();
        names.retain(|name| name != host.name());
        names
    }

    #[track_caller]
    fn address(&self, host: &LabHost, change: &str) {
        let address = format!("{}/24", host.address());
        let arguments = ["addr", change, &address, "dev", "eth0"];
        self.cluster.run(host.name(), "ip", &arguments).ok();
    }

    /// Negative control: clearing the Lease of a leader that is only paused makes two act at once, and the test detects it. The stale
    /// leader would continue until its renewal deadline, but its khad stops it.
    #[track_caller]
    fn clearing_a_paused_leaders_lease_causes_an_overlap(&self) {
        let cluster = self.cluster;
        let before = self.known_leader();
        let host = cluster.host(host_of(&before));
        let ended = self.count_logged(host, "has taken over as leader");
        cluster.step(&format!(
            "control: the Lease of {} is cleared",
            before.identity
        ));
        let paused = [self.name, "khad"];
        assert_eq!(host.signal_each(&paused, Signal::STOP), 2);
        let patch = r#"{"spec":{"holderIdentity":""}}"#;
        let arguments = [
            "-n",
            "kube-system",
            "patch",
            "lease",
            self.name,
            "-p",
            patch,
        ];
        cluster.kubectl_until(&arguments, SOON);
        until("another one acts", SOON, || {
            self.now_acting()
                .filter(|term| term.identity != before.identity)
        });
        let resumed = host.signal(self.name, Signal::CONT);
        assert_eq!(resumed, 1, "it was ended meanwhile");
        let found = until("two are seen to act at once", SOON, || {
            Some(overlaps(&self.all())).filter(|found| !found.is_empty())
        });
        cluster.step(&format!("control: {}", found.join("; ")));
        assert_eq!(host.signal("khad", Signal::CONT), 1);
        until("the one that was robbed is ended", SOON, || {
            (self.count_logged(host, "has taken over as leader") > ended).then_some(())
        });
    }

    /// Waits until all hosts know the leader and its fence. Time before the cluster was healthy does not count, because reports may not
    /// have arrived.
    #[track_caller]
    fn known_leader(&self) -> Term {
        self.cluster.await_ready(HOSTS);
        let healthy_at = clock::monotonic();
        until("somebody has led for a while", SOON, || {
            let term = self.acting();
            (term.to.saturating_sub(term.from.max(healthy_at)) >= KNOWN).then_some(term)
        })
    }

    /// Waits until the acting witness is the Lease's holder, and returns its term.
    #[track_caller]
    fn acting(&self) -> Term {
        until("the one whose Lease it is acts", SOON, || {
            let term = self.now_acting()?;
            let arguments = ["-n", "kube-system", "get", "lease", self.name, "-o", "json"];
            let lease: Value =
                serde_json::from_str(&self.cluster.kubectl(&arguments).stdout).ok()?;
            (lease["spec"]["holderIdentity"] == term.identity.as_str()).then_some(term)
        })
    }

    /// The latest term, if its witness is still acting.
    fn now_acting(&self) -> Option<Term> {
        let first = self.recorded_terms().pop()?;
        let read_at = clock::monotonic();
        // Long enough for several records.
        thread::sleep(Duration::from_millis(20));
        let term = self.recorded_terms().pop()?;
        (term.identity == first.identity && term.to > read_at).then_some(term)
    }

    /// The effective terms since the trials began.
    fn all(&self) -> Vec<Term> {
        let mut terms = effective_terms(self.recorded_terms(), &self.disconnected);
        terms.retain(|term| term.to >= self.since);
        terms
    }

    /// All recorded terms, including periods without an API server.
    fn recorded_terms(&self) -> Vec<Term> {
        let files: Vec<_> = self
            .cluster
            .lab()
            .hosts()
            .iter()
            .map(|host| host.etc_dir().join("witness").join(self.name))
            .map(|path| fs::read(path).unwrap_or_default())
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .collect();
        terms(files.iter().map(String::as_str))
    }
}

/// Waits until an API server answers through the host's balancer, and returns that time.
#[track_caller]
fn served(host: &LabHost) -> Duration {
    let network = HostNetwork::of(host).expect("the host is on");
    let poller = thread::spawn(move || {
        network.enter().expect("root may");
        until("the host's balancer serves", SOON, || {
            answered().then(clock::monotonic)
        })
    });
    poller
        .join()
        .expect("the host's balancer serves again in time")
}

/// Whether an API server responds at all. Its error about plain HTTP is enough.
fn answered() -> bool {
    let ask = || -> std::io::Result<usize> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, PORT))?;
        stream.set_read_timeout(Some(Duration::from_millis(500)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read(&mut [0; 16])
    };
    ask().is_ok_and(|read| read > 0)
}

fn host_of(term: &Term) -> &str {
    term.identity.split('_').next().unwrap_or_default()
}

#[track_caller]
fn or_panic(result: Result<(), LabError>) {
    if let Err(error) = result {
        panic!("{error}");
    }
}
