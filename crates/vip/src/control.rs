//! Brings this process to what it was last fed, and keeps it there: the balancer, the lease with
//! its address, and the word between them that says whether this host can serve. What it was fed
//! lives in memory alone; a new process waits for khad.

mod guard;
mod snapshot;
mod tenure;
mod unadded;
mod unreached;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use khactl_balancer::{Balancer, Parting};
use khactl_proto::v1;
use khactl_sys::clock::boottime;
use khactl_sys::realtime::uninterrupted;
use prost::Message;
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::address::{HostSettings, Leftover, Netlink, Target, Vip, clear_neighbours};
use crate::error::{VipError, chain};
use crate::feed::Wanted;
use crate::gate::Gate;
use crate::instance::{Instance, Purpose};
use crate::lease::Fitness;
use crate::orphans::Orphans;
use crate::problem::Problem;

use guard::is_guarded;
pub use snapshot::{AddressSnapshot, Snapshot};
use unadded::Unadded;
use unreached::Unreached;

/// How long a hand-over that was asked for is waited for; the lease itself needs milliseconds.
const HAND_OVER: Duration = Duration::from_secs(3);

/// Longer than any shutdown takes.
const REST_MAX: Duration = Duration::from_mins(10);

/// How often what could not be done is tried again, and the lease thread is looked at.
const TICK: Duration = Duration::from_secs(1);

const NS_PER_MS: u64 = 1_000_000;

/// The process's one mind.
pub struct Control {
    run_dir: PathBuf,
    boot_id: [u8; 16],
    balancer: Balancer,
    pub(crate) orphans: Orphans,
    leftover: Leftover,
    /// Rung when the instance was replaced, so that the loop watches the new one.
    attention: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    wanted: Option<Wanted>,
    digest: Vec<u8>,
    instance: Option<Instance>,
    /// The address stood here when it was last looked at.
    held: bool,
    /// When a host was last seen to hold the VIP, and which.
    last_holder: Option<(Duration, u64)>,
    takeover: Option<v1::VipTakeover>,
    /// How many processes the fence had ended when it was last looked at.
    fired: u64,
    /// No process lives that a fence before the present one may have armed.
    disarmed: bool,
    /// While nothing guards this host's controllers they reach no API server.
    unguarded: Option<Parting>,
    /// Since the last feed, or the last try.
    problems: Vec<Problem>,
    /// What keeps this host from serving; empty if it is fit.
    unfit: Vec<String>,
    unadded: Unadded,
    unreached: Unreached,
    /// Until then, by `CLOCK_BOOTTIME`, this host was told not to take the VIP.
    rests_until: Duration,
    stopped: bool,
}

impl State {
    /// Something of the last feed could not be done, or the interface has changed under it.
    fn is_misplaced(&self) -> bool {
        !self.problems.is_empty()
            || self.instance.as_ref().is_some_and(|instance| {
                let targets = &instance.purpose.targets;
                instance.observed().borrow().is_out_of_place(targets)
            })
    }

    fn is_guarding(&self) -> bool {
        self.instance.as_ref().is_some_and(Instance::is_guarding)
    }

    /// As it was last fed.
    fn lease_time(&self) -> Duration {
        let lease = self
            .wanted
            .as_ref()
            .and_then(|wanted| wanted.lease.as_ref());
        Duration::from_millis(lease.map_or(0, |lease| lease.feed.lease_ms.into()))
    }
}

impl Control {
    /// Clears away what a predecessor left behind (rule P10), then waits to be fed.
    pub fn new(run_dir: PathBuf, boot_id: [u8; 16], balancer: Balancer) -> Result<Self, VipError> {
        // Where it cannot be, the new gate replaces the old one, or its deadline ends it.
        if let Err(error) = Gate::leftover() {
            tracing::warn!("{}", chain(&error));
        }
        let leftover = Leftover::new(&run_dir);
        leftover.clear()?;
        // Without the right to do so there are none of this program's making either.
        if let Err(error) = Netlink::open().and_then(|mut netlink| clear_neighbours(&mut netlink)) {
            tracing::warn!(%error, "cannot remove leftover neighbor entries");
        }
        Ok(Self {
            run_dir,
            boot_id,
            orphans: Orphans::new(&balancer),
            balancer,
            leftover,
            attention: Notify::new(),
            state: Mutex::default(),
        })
    }

    /// Takes a feed over; gives back what hinders doing all of it.
    pub async fn feed(&self, fed: &v1::VipFeedRequest) -> Result<Vec<String>, VipError> {
        let wanted = Wanted::try_from(fed)?;
        let mut state = self.state.lock().await;
        let digest = if fed.digest.is_empty() {
            digest(&SHA256, &fed.encode_to_vec()).as_ref().to_vec()
        } else {
            fed.digest.to_vec()
        };
        if state.digest != digest {
            tracing::info!(
                epoch = fed.epoch,
                members = fed.members.len(),
                "received a new configuration"
            );
        }
        state.digest = digest;
        state.wanted = Some(wanted);
        self.reconcile(&mut state).await;
        self.attention.notify_one();
        let problems = state.problems.iter();
        Ok(problems.map(|problem| problem.text.clone()).collect())
    }

    /// Gives the VIP up in favour of `successor`; true if this host held it. For `rest` this host does not try to take
    /// it again; without one, a rest that was asked for before goes on.
    pub async fn hand_over(&self, successor: Option<u64>, rest: Option<Duration>) -> bool {
        // Until this returns nobody is served at the VIP here.
        let parting = {
            let mut state = self.state.lock().await;
            if let Some(rest) = rest {
                state.rests_until = boottime() + rest.min(REST_MAX);
            }
            self.judge_fitness(&mut state);
            state.instance.as_ref().and_then(|instance| {
                let held = instance.status().holding;
                // Clients are refused from the first of these on, and the lease's few milliseconds begin with the second.
                uninterrupted(|| {
                    let parting = held.then(|| self.part(instance));
                    // Also who is about to get it.
                    instance.hand_over(successor);
                    parting
                })
            })
        };
        let gone = async {
            while self.holds().await {
                sleep(Duration::from_millis(2)).await;
            }
        };
        let held = parting.is_some();
        if held && tokio::time::timeout(HAND_OVER, gone).await.is_err() {
            tracing::warn!("the VIP is still configured after the handover");
        }
        held
    }

    /// Serves until the lease thread ends by itself, which is the process's end too.
    pub async fn tend(&self) -> VipError {
        let mut any_healthy = self.balancer.any_healthy();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            // What changes after this look is news to the receiver made before it.
            let (mut observed, again) = {
                let mut state = self.state.lock().await;
                let observed = state.instance.as_ref().map(Instance::observed);
                if let Some(failure) = self.look(&mut state) {
                    return failure;
                }
                let again = state.unreached.left(state.lease_time(), boottime());
                (observed, again)
            };
            let news = async {
                match &mut observed {
                    // An error says that the instance was replaced: the loop takes the new one.
                    Some(observed) => drop(observed.changed().await),
                    None => std::future::pending().await,
                }
            };
            let again = async {
                match again {
                    Some(left) => sleep(left).await,
                    None => std::future::pending().await,
                }
            };
            let mut due = false;
            tokio::select! {
                _ = any_healthy.changed() => {}
                () = news => {}
                () = self.attention.notified() => {}
                () = again => {}
                _ = ticks.tick() => due = true,
            }
            let mut state = self.state.lock().await;
            // A gate at an interface that is gone cannot be mended, and holds nothing back.
            if due
                && let Some(instance) = &mut state.instance
                && !instance.displaced
                && instance.observed().borrow().gone.is_empty()
            {
                instance.mend_gate();
            }
            let loud = || {
                let instance = state.instance.as_ref();
                instance.is_some_and(|i| self.quiet_others(&i.purpose.targets).is_err())
            };
            if due && (state.is_misplaced() || loud()) {
                self.reconcile(&mut state).await;
            }
        }
    }

    /// Hands the VIP over for good. The lease thread goes on: while the balancer serves, what comes to the API through it
    /// stays guarded, and the others hear this host.
    pub async fn retire(&self) {
        self.state.lock().await.stopped = true;
        self.hand_over(None, Some(REST_MAX)).await;
    }

    /// Ends the lease. To be called when the balancer serves nobody any more.
    pub async fn stop(&self) {
        let mut state = self.state.lock().await;
        state.stopped = true;
        if let Some(instance) = state.instance.take() {
            self.end(instance).await;
        }
    }

    async fn reconcile(&self, state: &mut State) {
        let Some(wanted) = state.wanted.clone() else {
            return;
        };
        if state.stopped {
            return;
        }
        state.problems.clear();
        let found = place(&wanted.vips);
        if let Err(error) = &found {
            // The host still takes part as an acceptor; it is not fit to hold.
            note(&mut state.problems, error);
        }
        let displaced = found.is_err();
        let purpose = wanted.lease.as_ref().map(|lease| {
            let vips: Vec<IpAddr> = wanted.vips.iter().map(|vip| vip.address).collect();
            let before = state.instance.as_ref().map(|instance| &instance.purpose);
            let unplaced = Purpose {
                cluster: lease.cluster,
                host_id: lease.host_id,
                bind: lease.bind,
                targets: Vec::new(),
            };
            unplaced.placed(found.ok(), &vips, before)
        });
        if let Some(purpose) = purpose.as_ref().filter(|_| !displaced)
            && let Err(error) = self.quiet_others(&purpose.targets)
        {
            note(&mut state.problems, &error);
        }
        if state.instance.as_ref().map(|i| &i.purpose) != purpose.as_ref() {
            if let Some(instance) = state.instance.take() {
                state.unguarded = Some(self.part_with_own().await);
                self.orphans.lost();
                self.end(instance).await;
                state.held = false;
                // It says nothing of another place.
                state.unadded = Unadded::default();
            }
            if let Some(purpose) = purpose.clone() {
                match self.start(purpose) {
                    Ok(instance) => state.instance = Some(instance),
                    Err(error) => note(&mut state.problems, &error),
                }
            }
        }
        let mut told = false;
        if let (Some(instance), Some(lease)) = (&mut state.instance, &wanted.lease) {
            // The same place by another name, perhaps.
            instance.purpose.targets = purpose.map(|p| p.targets).unwrap_or_default();
            instance.displaced = displaced;
            instance.feed(lease);
            let fenced = instance.fence(lease);
            if let Err(error) = &fenced {
                note(&mut state.problems, error);
            }
            told = fenced.is_ok();
        }
        // First what may be counted as dead elsewhere is dead or guarded, then it may reach an API server again.
        if is_guarded(state, wanted.lease.as_ref(), told).await {
            self.balancer.apply(wanted.balancer);
            state.unguarded = None;
        }
        self.judge_fitness(state);
    }

    /// Hands a VIP over that no client reaches here: at once if its interface is gone; otherwise when its cable, or its
    /// network, has been away for as long as a lease, and another host can serve. Where none can it stays: what is missing
    /// may come back.
    fn part_with_unreached(&self, state: &mut State) {
        let lease = state.lease_time();
        let Some(instance) = &state.instance else {
            return;
        };
        let status = instance.status();
        let (gone, dark) = {
            let observed = instance.observed();
            let observed = observed.borrow();
            let dark = !observed.without_carrier.is_empty() || instance.displaced;
            (!observed.gone.is_empty(), dark)
        };
        let since = state
            .unreached
            .noted(status.holding && (gone || dark), boottime());
        let another_can = since >= lease && status.successor.is_some();
        if status.holding && (gone || (dark && another_can)) {
            self.orphans.withhold();
            self.reset_clients(instance);
            instance.hand_over(None);
        }
    }

    fn start(&self, purpose: Purpose) -> Result<Instance, VipError> {
        // The new gate does not cover a previous VIP, which is still assigned if its lease thread did not exit in time.
        self.leftover.clear()?;
        self.leftover.remember(&purpose.addresses())?;
        Instance::start(purpose, &self.run_dir, self.boot_id)
    }

    /// Lets no other interface answer for the VIP, and the balancer use its ports again. Again and again: `sysctl --system` sets a host's own values anew.
    fn quiet_others(&self, targets: &[Target]) -> Result<(), VipError> {
        let settings = HostSettings::new(&self.run_dir);
        let mut targets = targets.iter().filter(|target| target.address.is_ipv4());
        targets.try_for_each(|target| settings.quiet_others(&target.interface))?;
        // Last: who answers for the VIP does not hang on it.
        settings.reuse_ports()
    }

    /// Hands over what it holds and ends its threads.
    async fn end(&self, instance: Instance) {
        let _parting = instance.is_address_wanted().then(|| self.part(&instance));
        let ended = tokio::task::spawn_blocking(|| instance.shutdown()).await;
        if let Err(error) = ended {
            tracing::error!(%error, "stopping the lease thread failed");
        }
    }

    /// Lets clients go before the VIP does: after the hand-over nothing could be sent to them from it. The lease waits a
    /// moment for that, and until the hand-over is done nobody new is served at the VIP.
    fn part(&self, instance: &Instance) -> Parting {
        let farewell = instance.farewell();
        self.balancer
            .part(instance.purpose.addresses(), move || drop(farewell))
    }

    /// Serves nobody on this host; when this returns nobody is left.
    async fn part_with_own(&self) -> Parting {
        let own = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let (gone, all_gone) = oneshot::channel::<()>();
        let parting = self.balancer.part(own, move || drop(gone));
        // Closed by being dropped, also by a balancer that has ended.
        let _closed = all_gone.await;
        parting
    }

    /// Lets go of clients to whom nothing can be sent any more.
    fn reset_clients(&self, instance: &Instance) {
        for address in instance.purpose.addresses() {
            self.balancer.reset_clients_of(address);
        }
    }

    /// Holds, or has an address that is still to go.
    async fn holds(&self) -> bool {
        let state = self.state.lock().await;
        let instance = state.instance.as_ref();
        instance.is_some_and(|i| i.status().holding || !i.is_address_settled())
    }

    /// After any news: tells the lease whether this host can serve, lets go of clients that came
    /// by an address that has left, and notices the end of the lease thread.
    fn look(&self, state: &mut State) -> Option<VipError> {
        self.judge_fitness(state);
        self.part_with_unreached(state);
        let holding = state.instance.as_ref()?.observed().borrow().holding;
        self.follow_tenure(state, holding);
        let instance = state.instance.as_ref()?;
        if state.held && !holding {
            self.reset_clients(instance);
        }
        if state.held != holding {
            let news = if holding {
                "acquired the VIP"
            } else {
                "no longer holding the VIP"
            };
            tracing::info!(epoch = instance.status().epoch, news);
        }
        state.held = holding;
        let fence = instance.status().fencing;
        if fence.fired > state.fired {
            tracing::warn!(
                silent_ms = fence.fired_after / NS_PER_MS,
                "self-fencing: no majority of the lease members answered, so this host's \
                 controller-manager and scheduler were killed"
            );
        }
        state.fired = fence.fired;
        let unkept = "the thread that manages the VIP address exited";
        let failure = instance.status().failure;
        let reason = failure.or(instance.is_unkept().then(|| unkept.to_owned()))?;
        Some(VipError::LeaseEnded { reason })
    }

    /// Fit to serve: a healthy backend, carrier on every interface of the VIP, and a kernel that takes its addresses. Where
    /// only the backends are missing it is a last resort, as they are to the balancer: all checks may be wrong at once, and then
    /// a VIP that nobody takes would be the only fault.
    fn judge_fitness(&self, state: &mut State) {
        let rest = state.rests_until.saturating_sub(boottime());
        let Some(instance) = &mut state.instance else {
            return;
        };
        let mut unfit = Vec::new();
        if !rest.is_zero() {
            unfit.push("this host is in the hold-off period after a VIP handover".to_owned());
        }
        let targets = &instance.purpose.targets;
        if targets.is_empty() || instance.displaced {
            unfit.push("this host has no interface for the VIP".to_owned());
        } else {
            let observed = instance.observed();
            unfit.extend(observed.borrow().hindrances(targets));
            let without = targets.iter().filter(|target| target.is_ipv6_off());
            unfit.extend(without.map(|target| format!("IPv6 is off on {}", target.interface)));
            // In this order: what is not done yet has not succeeded, and what is taken off has not failed.
            let settled = instance.is_address_settled();
            let failed = instance.add_problem().map(|error| chain(&error));
            if settled && instance.is_address_wanted() {
                state.unadded.tried(failed, boottime());
            }
            unfit.extend(state.unadded.hindrance(boottime()).map(str::to_owned));
        }
        let has_backend = *self.balancer.any_healthy().borrow();
        let fitness = match (unfit.is_empty(), has_backend) {
            (true, true) => Fitness::Able,
            (true, false) => Fitness::LastResort,
            (false, _) => Fitness::Unable,
        };
        if !has_backend {
            unfit.push("no healthy backend".to_owned());
        }
        instance.set_fitness(fitness, &unfit);
        state.unfit = unfit;
    }
}

/// Finds every VIP's place on this host.
pub(crate) fn place(vips: &[Vip]) -> Result<Vec<Target>, VipError> {
    let failed = |cause: io::Error| VipError::Netlink {
        doing: "listing interfaces",
        cause,
    };
    let mut netlink = Netlink::open().map_err(failed)?;
    let links = netlink.links().map_err(failed)?;
    let addresses = netlink.addresses().map_err(failed)?;
    vips.iter()
        .map(|vip| vip.place(&links, &addresses))
        .collect()
}

fn note(problems: &mut Vec<Problem>, error: &VipError) {
    let problem = Problem::from(error);
    tracing::warn!(problem = problem.text, "khavip is degraded");
    problems.push(problem);
}
