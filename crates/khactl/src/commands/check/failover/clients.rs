//! The four clients: one opens connections, two update a ConfigMap, and one watches that ConfigMap.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::{Method, StatusCode};
use khactl_errors::codes;
use khactl_measure::{Sample, SampleKind, now_us};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, sleep};

use super::CONTEXT;
use super::history::WATCH;
use crate::commands::outage::api::Api;
use crate::commands::outage::kubeconfig::Access;
use crate::commands::outage::probe::Probe;
use crate::commands::outage::{WAITING_TIMEOUT, sample};
use crate::failure::Failure;
use crate::output::warn;
use crate::timestamp;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const CONNECT_EVERY: Duration = Duration::from_millis(20);
/// Linux repeats a lost SYN after one second, which would hide the failure.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const WRITE_EVERY: Duration = Duration::from_millis(50);
/// A watch is reopened after this many request timeouts of silence, so that one that was not reset shows as a long outage.
const WATCH_TIMEOUTS: u32 = 5;
/// The least time that creating or deleting the ConfigMap may take.
const SETUP_TIMEOUT: Duration = Duration::from_secs(5);
const DELETE_ATTEMPTS: usize = 3;

pub(super) struct Clients {
    access: Access,
    pub(super) address: SocketAddr,
    timeout: Duration,
    /// The ConfigMap's name.
    name: String,
    /// In order of completion.
    pub(super) samples: RefCell<Vec<Sample>>,
}

impl Clients {
    pub(super) fn new(access: Access, address: SocketAddr, timeout: Duration) -> Self {
        Self {
            access,
            address,
            timeout,
            name: format!("khactl-failover-{:x}", timestamp::now().as_microsecond()),
            samples: RefCell::default(),
        }
    }

    /// Creates the ConfigMap, runs the clients until `work` has ended, and deletes the ConfigMap.
    pub(super) async fn during(
        &self,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let mut api = Api::new(self.access.clone(), self.timeout.max(SETUP_TIMEOUT));
        let created = api.sample(Method::POST, CONFIG_MAPS, self.object()).await;
        if !created.ok {
            // A request without an answer may still have been stored.
            self.delete(&mut api).await;
            let cause = format!("creating a ConfigMap failed: {}", created.error);
            return Err(unusable(&self.access.server, &cause));
        }
        let probe = Probe {
            target: self.address,
            every: CONNECT_EVERY,
            timeout: CONNECT_TIMEOUT,
            http: false,
        };
        let connect = probe.run(std::future::pending(), |attempt| {
            self.record(attempt);
            Ok(())
        });
        // Only `work` ever ends.
        let outcome = tokio::select! {
            outcome = work => outcome,
            outcome = connect => outcome,
            () = self.write(SampleKind::Write, self.timeout) => Ok(()),
            () = self.write(SampleKind::WaitingWrite, WAITING_TIMEOUT) => Ok(()),
            () = self.watch() => Ok(()),
        };
        for _ in 0..DELETE_ATTEMPTS {
            if self.delete(&mut api).await {
                return outcome;
            }
        }
        warn(&format!(
            "a ConfigMap is left over: run `kubectl delete configmap --namespace default {}`",
            self.name
        ));
        outcome
    }

    fn record(&self, attempt: Sample) {
        self.samples.borrow_mut().push(attempt);
    }

    fn path(&self) -> String {
        format!("{CONFIG_MAPS}/{}", self.name)
    }

    /// It differs each time, because the API server skips an update that changes nothing.
    fn object(&self) -> String {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": self.name},
            "data": {"written": now_us().to_string()},
        });
        object.to_string()
    }

    /// Returns whether the ConfigMap is gone.
    async fn delete(&self, api: &mut Api) -> bool {
        let answer = api.call(Method::DELETE, &self.path(), String::new()).await;
        answer.is_ok_and(|(status, _)| status.is_success() || status == StatusCode::NOT_FOUND)
    }

    async fn write(&self, kind: SampleKind, timeout: Duration) {
        let mut api = Api::new(self.access.clone(), timeout);
        let mut tick = tokio::time::interval(WRITE_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let written = api.sample(Method::PUT, &self.path(), self.object()).await;
            self.record(Sample { kind, ..written });
        }
    }

    async fn watch(&self) {
        let api = Api::new(self.access.clone(), self.timeout);
        let path = format!(
            "{CONFIG_MAPS}?watch=true&resourceVersion=0&timeoutSeconds=86400&fieldSelector=metadata.name%3D{}",
            self.name
        );
        let silence = self.timeout.saturating_mul(WATCH_TIMEOUTS);
        // A new watch starts with the cached object as ADDED, which proves nothing.
        let on_line = |line: &[u8]| {
            if serde_json::from_slice::<Value>(line).is_ok_and(|event| event["type"] == "MODIFIED")
            {
                self.record(sample(WATCH, now_us(), Ok(())));
            }
        };
        loop {
            let ended = api.watch(&path, silence, on_line).await;
            let failed = ended.and(Err("the server ended the watch".to_owned()));
            self.record(sample(WATCH, now_us(), failed));
            sleep(WRITE_EVERY).await;
        }
    }
}

/// The API does not serve this machine even before a failover.
pub(super) fn unusable(server: &str, cause: &str) -> Failure {
    Failure::new(
        codes::FAILOVER_API_UNUSABLE,
        CONTEXT,
        format!("this machine cannot use the API at {server}: {cause}"),
        "check the route and the firewalls, and that the kubeconfig is for this cluster and may manage ConfigMaps in the namespace \
         default; on a slow network, raise --request-timeout",
    )
}
