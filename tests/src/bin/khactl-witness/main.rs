//! A stub for kube-controller-manager or kube-scheduler, selected by the name it is run under. It accepts that component's arguments
//! and probes, joins its leader election as client-go does, and writes records while it considers itself the leader.
//!
//! It controls nothing, never releases its Lease, and trusts the election's result, so only external fencing can keep two from acting
//! at once.
//!
//! ```text
//!  follows ──Lease free or run out──▶ leads (acts) ──no renewal within the deadline──▶ ends
//! ```

mod acting;
mod election;
mod flags;
mod health;
mod observed;

use std::env;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use khactl_sys::entropy;
use khactl_tests::{Api, credentials};

use election::Elector;
use flags::Flags;

/// The components that it can replace, with their health ports.
const COMPONENTS: [(&str, u16); 2] = [
    ("kube-controller-manager", 10257),
    ("kube-scheduler", 10259),
];

fn main() -> ExitCode {
    match run() {
        Ok(()) => {
            eprintln!("leaderelection lost");
            ExitCode::from(255)
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns when it no longer leads.
fn run() -> anyhow::Result<()> {
    let mut arguments = env::args();
    let binary = arguments.next().unwrap_or_default();
    let (component, port) = COMPONENTS
        .into_iter()
        .find(|(name, _)| Path::new(&binary).ends_with(name))
        .with_context(|| format!("{binary} is no program of a control plane that elects"))?;
    let flags = Flags::parse(arguments)?;
    let kubeconfig = fs::read_to_string(&flags.kubeconfig)
        .with_context(|| format!("cannot read {}", flags.kubeconfig))?;
    health::serve(port, credentials(&kubeconfig)?)?;
    let host = rustix::system::uname();
    let host = host.nodename().to_string_lossy();
    let random = u64::from_le_bytes(entropy::bytes()?);
    let identity = format!("{host}_{random:016x}");
    let api = Api::new(&kubeconfig)?;
    let mut elector = Elector::new(api, component, identity.clone(), flags.times);
    elector.acquire()?;
    eprintln!("successfully acquired lease as {identity}");
    acting::begin(component, identity)?;
    elector.renew();
    Ok(())
}
