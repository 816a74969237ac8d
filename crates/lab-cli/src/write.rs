//! `khactl lab write`: creates ConfigMaps one after the other and reads each back.

use std::time::Duration;

use hyper::Method;
use khactl::cli::LabWriteArgs;
use khactl::failure::Failure;
use khactl::output::line;
use khactl::shared::outage::api::Api;
use khactl::shared::outage::{WAITING_TIMEOUT, kubeconfig};
use khactl_lab::measure::{Sample, now_us};
use tokio::time::MissedTickBehavior;

use crate::probe::json;
use crate::until_closed::until_closed;

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The label on the ConfigMaps of all writers.
pub(crate) const LABEL: &str = "khactl-lab-write";
/// Short, so that a call that hangs on a dead host does not look like an outage of its length.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: &LabWriteArgs) -> Result<(), Failure> {
    let timeout = if args.wait { WAITING_TIMEOUT } else { TIMEOUT };
    let mut api = Api::new(kubeconfig::read(&args.kubeconfig)?, timeout);
    let mut tick = tokio::time::interval(Duration::from_millis(args.every_ms.max(1)));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut closed = std::pin::pin!(until_closed());
    // A unique prefix per run, so that names never collide with those of another run.
    let run = format!("{}-{:x}", args.prefix, now_us());
    let mut number: u64 = 0;
    loop {
        tokio::select! {
            biased;
            () = &mut closed => return Ok(()),
            _ = tick.tick() => {}
        }
        number += 1;
        let name = format!("{run}-{number}");
        let written = write(&mut api, &name, number).await;
        line(&json(&written))?;
        if written.ok {
            line(&json(&read(&mut api, &name).await))?;
        }
    }
}

async fn write(api: &mut Api, name: &str, number: u64) -> Sample {
    let body = serde_json::json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name, "labels": {LABEL: "true"}},
        "data": {"number": number.to_string()},
    });
    Sample {
        name: name.into(),
        ..api
            .sample(Method::POST, CONFIG_MAPS, body.to_string())
            .await
    }
}

async fn read(api: &mut Api, name: &str) -> Sample {
    let path = format!("{CONFIG_MAPS}/{name}");
    Sample {
        name: name.into(),
        ..api.sample(Method::GET, &path, String::new()).await
    }
}
