//! Asks a component's own program whether it knows arguments, before any host takes them: each of the programs reads
//! its arguments before it does what `--version` says. It looks into no file for that, and starts nothing.

use khactl_host::bundle::{Bundle, DigestCache};
use khactl_host::probe::{Probe, Readiness};
use khactl_host::users;
use khactl_model::component::ComponentName;
use khactl_model::spec::{ExtraArgs, ValidSpec};
use khactl_plan::SpecChange;
use std::path::Path;
use std::time::Duration;

use crate::error::{AgentError, chain};

/// Far longer than a program takes to print its version.
const TIMEOUT: Duration = Duration::from_secs(20);

/// On every host.
const NOBODY: &str = "nobody";

/// Refuses arguments that a program does not know, or values that it does not take, among those that change. A bundle
/// that is not on this host cannot be asked: the first host that takes the arguments shows it then.
///
/// # Errors
/// All that are refused, with their place in the spec and what the program says of them.
pub(crate) async fn refuse_unknown(
    doing: &str,
    next: &ValidSpec,
    changes: &[SpecChange],
    digests: &DigestCache,
) -> Result<(), AgentError> {
    let Some(directory) = &next.control_plane.bundle else {
        return Ok(());
    };
    let mut refused = Vec::new();
    for (component, path, arguments) in components(next) {
        let asked: Vec<&str> = changes
            .iter()
            .filter_map(|change| change.path.strip_prefix(&format!("{path}.")))
            .collect();
        if asked.is_empty() {
            continue;
        }
        let verified = match Bundle::open(directory, digests).await {
            Ok(bundle) => bundle.verify(component.as_str()).await,
            Err(error) => Err(error),
        };
        let program = match verified {
            Ok(program) => program.path,
            Err(error) => {
                tracing::warn!(%component, error = %chain(&error), "skipping the argument check for this component");
                continue;
            }
        };
        // Together first: one may be taken only beside another, as a feature gate beside `emulated-version`.
        let all: Vec<_> = arguments.each().collect();
        let Err(together) = ask(&program, all).await else {
            continue;
        };
        // Then one by one: the program names the first that it does not know, and no more.
        let before = refused.len();
        for name in asked {
            let occurrences: Vec<_> = arguments.each().filter(|(flag, _)| *flag == name).collect();
            if !occurrences.is_empty()
                && let Err(reason) = ask(&program, occurrences).await
            {
                refused.push(format!("{path}.{name}: {reason}"));
            }
        }
        if refused.len() == before {
            refused.push(format!("{path}: {together}"));
        }
    }
    if refused.is_empty() {
        return Ok(());
    }
    Err(AgentError::new(
        "KHA2331",
        doing,
        refused.join("\n"),
        "correct or remove these arguments; nothing was changed",
    ))
}

/// Everything that a new cluster's spec has, as if it were a change.
pub(crate) fn all_of(spec: &ValidSpec) -> Vec<SpecChange> {
    let mut all = Vec::new();
    for (_, path, arguments) in components(spec) {
        all.extend(arguments.iter().map(|(name, value)| SpecChange {
            path: format!("{path}.{name}"),
            before: String::new(),
            after: value.clone(),
            refusal: None,
        }));
    }
    all
}

fn components(spec: &ValidSpec) -> [(ComponentName, &'static str, &ExtraArgs); 4] {
    let plane = &spec.control_plane;
    [
        (
            ComponentName::KubeApiserver,
            "spec.controlPlane.apiServer.extraArgs",
            &plane.api_server.extra_args,
        ),
        (
            ComponentName::KubeControllerManager,
            "spec.controlPlane.controllerManager.extraArgs",
            &plane.controller_manager.extra_args,
        ),
        (
            ComponentName::KubeScheduler,
            "spec.controlPlane.scheduler.extraArgs",
            &plane.scheduler.extra_args,
        ),
        (
            ComponentName::Etcd,
            "spec.controlPlane.etcd.extraArgs",
            &plane.etcd.extra_args,
        ),
    ]
}

/// As the user who owns nothing; a host without one shows it when it takes the arguments.
async fn ask(program: &Path, arguments: Vec<(&String, &String)>) -> Result<(), String> {
    let Ok(Some(user)) = users::lookup(NOBODY).await else {
        return Ok(());
    };
    let mut command = vec![program.to_string_lossy().into_owned()];
    for (name, value) in arguments {
        command.push(format!("--{name}={value}"));
    }
    command.push("--version".to_owned());
    match Probe::exec(command, Some(user.name)).run(TIMEOUT).await {
        Readiness::Ready => Ok(()),
        Readiness::NotReady { reason } => Err(reason),
    }
}
