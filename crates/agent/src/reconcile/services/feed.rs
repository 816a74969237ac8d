//! This member's copies of the Services, the Nodes, and the EndpointSlices of the Services at the VIP.

use khactl_kube::load_balancer::{SERVICES, slices_path};
use khactl_kube::mirror::{Mirror, Objects};
use khactl_plan::failover::services::{EndpointSlice, Node, Service};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

use crate::pki::api_client::api;
use crate::state::member::Member;
use crate::time;

/// A watch that lasts this long has succeeded.
const ESTABLISHED: Duration = Duration::from_secs(15);
/// The pause before the next watch. It grows while they fail, because each attempt may list the whole collection.
const PAUSE_MIN_MS: u64 = 500;
const PAUSE_MAX_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Feed {
    pub(super) services: Collection<Service>,
    pub(super) nodes: Collection<Node>,
    /// Those of the Services in `selected`.
    pub(super) slices: Collection<EndpointSlice>,
    selected: watch::Sender<Vec<String>>,
}

/// It keeps its objects while the API is down.
pub(super) struct Collection<T> {
    pub(super) objects: watch::Sender<Objects<T>>,
    /// The boot time of the first of the recent failures; 0 while the watch works.
    failing_since_ms: AtomicU64,
}

impl<T> Default for Collection<T> {
    fn default() -> Self {
        Self {
            objects: watch::Sender::new(None),
            failing_since_ms: AtomicU64::new(0),
        }
    }
}

impl<T: DeserializeOwned + PartialEq> Collection<T> {
    async fn follow(&self, member: &Member, path: &str) {
        let mut mirror = Mirror::new(path);
        loop {
            let watched = async {
                let api = api(member).await.map_err(|error| error.cause)?;
                let outcome = mirror.follow(&api, &self.objects).await;
                outcome.map_err(|error| format!("HTTP status {:?}", error.code()))
            };
            let established = async {
                time::pause(ESTABLISHED).await;
                if self.objects.borrow().is_some() {
                    self.failing_since_ms.store(0, Ordering::Relaxed);
                }
                std::future::pending().await
            };
            let outcome: Result<(), String> = tokio::select! {
                outcome = watched => outcome,
                never = established => never,
            };
            if let Err(error) = outcome {
                tracing::debug!(path, error, "a watch for the Services at the VIP failed");
                if self.failing_since_ms.load(Ordering::Relaxed) == 0 {
                    self.failing_since_ms
                        .store(time::boot_ms(), Ordering::Relaxed);
                }
            }
            let failing_ms = match self.failing_since_ms.load(Ordering::Relaxed) {
                0 => 0,
                since_ms => time::boot_ms().saturating_sub(since_ms),
            };
            let pause_ms = (failing_ms / 4).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
            time::pause(Duration::from_millis(pause_ms)).await;
        }
    }

    fn clear(&self) {
        self.objects.send_replace(None);
        self.failing_since_ms.store(0, Ordering::Relaxed);
    }
}

impl Feed {
    /// Never returns.
    pub(super) async fn follow(&self, member: &Member) {
        tokio::select! {
            () = self.services.follow(member, SERVICES) => {}
            () = self.nodes.follow(member, "/api/v1/nodes") => {}
            () = self.follow_slices(member) => {}
        }
    }

    async fn follow_slices(&self, member: &Member) {
        let mut selected = self.selected.subscribe();
        loop {
            let names = selected.borrow_and_update().clone();
            let follow = async {
                if names.is_empty() {
                    self.slices.objects.send_replace(Some(BTreeMap::new()));
                    return std::future::pending().await;
                }
                self.slices.follow(member, &slices_path(&names)).await;
            };
            tokio::select! {
                // The previous watch must not write after `select` has cleared its objects.
                biased;
                _ = selected.changed() => {}
                () = follow => {}
            }
        }
    }

    /// Selects the Services whose EndpointSlices are followed. After a change, those are unknown until they have been listed.
    pub(super) fn select(&self, names: Vec<String>) {
        if *self.selected.borrow() != names {
            self.selected.send_replace(names);
            self.slices.clear();
        }
    }

    pub(super) fn clear(&self) {
        self.services.clear();
        self.nodes.clear();
        self.slices.clear();
    }

    /// The boot time since which a copy may be outdated.
    pub(super) fn failing_since_ms(&self) -> Option<u64> {
        let all = [
            &self.services.failing_since_ms,
            &self.nodes.failing_since_ms,
            &self.slices.failing_since_ms,
        ];
        let times = all.into_iter().map(|since| since.load(Ordering::Relaxed));
        times.filter(|since| *since != 0).min()
    }
}
