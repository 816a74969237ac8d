//! Runs `vip.onAcquire` while this host holds the VIP. It is part of khavip because a failover must not depend on khad.

mod attempt;
mod schedule;
mod supervisor;

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use khactl_errors::{Phrase, Quoted, codes};
use khactl_proto::v1;
use tokio::sync::watch;

use crate::config::Wanted;
use crate::error::VipError;
use crate::problem::Problem;

use schedule::Schedule;
pub use supervisor::supervise;

/// The validated `vip.onAcquire`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    command: Vec<String>,
    timeout: Duration,
    period: Duration,
}

impl TryFrom<&v1::VipOnAcquire> for Hook {
    type Error = VipError;

    fn try_from(pushed: &v1::VipOnAcquire) -> Result<Self, VipError> {
        if pushed.command.is_empty() || pushed.timeout_seconds == 0 || pushed.period_seconds == 0 {
            return Err(VipError::InvalidConfig {
                field: "on_acquire",
                reason: "it needs a command, a timeout and a period".to_owned(),
            });
        }
        Ok(Self {
            command: pushed.command.clone(),
            timeout: Duration::from_secs(pushed.timeout_seconds.into()),
            period: Duration::from_secs(pushed.period_seconds.into()),
        })
    }
}

/// What a holder runs. Any change stops the command and starts the schedule again.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Job {
    hook: Hook,
    environment: Vec<(&'static str, String)>,
    /// Differs for each acquisition, even after a loss that was too short for the control loop to see.
    tenure: u64,
}

impl Job {
    pub(crate) fn new(wanted: &Wanted, tenure: u64) -> Option<Self> {
        let (hook, lease) = (wanted.on_acquire.clone()?, wanted.lease.as_ref()?);
        let vips = |include: fn(&IpAddr) -> bool| {
            let addresses = wanted.vips.iter().map(|vip| vip.address).filter(include);
            addresses
                .map(|ip| ip.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let name = lease.names.get(&lease.host_id).cloned();
        let environment = vec![
            ("KHACTL_VIP_ADDRESSES", vips(|_| true)),
            ("KHACTL_VIP_IPV4", vips(IpAddr::is_ipv4)),
            ("KHACTL_VIP_IPV6", vips(IpAddr::is_ipv6)),
            ("KHACTL_HOLDER_NAME", name.unwrap_or_default()),
            ("KHACTL_HOLDER_ADDRESS", lease.bind.ip().to_string()),
        ];
        Some(Self {
            hook,
            environment,
            tenure,
        })
    }
}

pub(crate) struct Runner {
    job: watch::Sender<Option<Job>>,
    /// Why the job's last run failed. It reaches readers, so it has neither arguments nor output.
    failure: watch::Sender<Option<String>>,
}

impl Runner {
    pub(crate) fn new() -> Self {
        Self {
            job: watch::Sender::new(None),
            failure: watch::Sender::new(None),
        }
    }

    pub(crate) fn set(&self, job: Option<Job>) {
        self.job.send_if_modified(|current| {
            let changed = *current != job;
            *current = job;
            changed
        });
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        self.failure.borrow().as_ref().map(|failure| Problem {
            code: codes::ON_ACQUIRE_FAILED,
            text: format!("vip.onAcquire failed ({failure}), so clients may not reach the VIP"),
        })
    }

    /// Dropping the future stops the command.
    pub(crate) async fn run(&self) -> Infallible {
        let mut jobs = self.job.subscribe();
        loop {
            let job = jobs.borrow_and_update().clone();
            self.failure.send_replace(None);
            tokio::select! {
                biased;
                _ = jobs.changed() => {}
                never = self.repeat(job) => match never {},
            }
        }
    }

    async fn repeat(&self, job: Option<Job>) -> Infallible {
        let Some(job) = job else {
            return std::future::pending().await;
        };
        let mut schedule = Schedule::default();
        let mut succeeded = false;
        loop {
            let mut output = Vec::new();
            let failure = attempt::run(&job, &mut output).await.err();
            if let Some(failure) = &failure {
                // Logs are redacted line by line, so the output must not span lines.
                let output = String::from_utf8_lossy(&output);
                let output = Quoted::new(Phrase::CommandPrinted, format!("{output:?}"));
                tracing::warn!("vip.onAcquire failed ({failure}); {output}");
            } else if !succeeded {
                tracing::info!("vip.onAcquire succeeded");
            }
            succeeded = failure.is_none();
            self.failure.send_replace(failure);
            tokio::time::sleep(schedule.delay_after(succeeded, job.hook.period)).await;
        }
    }
}
