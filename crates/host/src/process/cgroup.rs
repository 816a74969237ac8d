//! Gives each component a cgroup outside the supervisor's, with CPU and I/O weights that reflect how critical it is. Without cgroup
//! support, components still run in their own process groups.
//!
//! Controllers that the host has not delegated to the unified hierarchy are left alone. As a fallback, each component's session gets an
//! autogroup niceness that yields the same CPU share.

use std::fs::{self, OpenOptions};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use khactl_model::component::ComponentName;

/// Mount points of cgroup v2 in unified and in hybrid mode, relative to the machine's root.
const ROOTS: [&str; 2] = ["sys/fs/cgroup", "sys/fs/cgroup/unified"];

/// The parent of all component cgroups.
const PARENT: &str = "khactl";

/// The weights of the parent cgroup. Its sibling slices have 100 each, and `kubepods` at least 39 per CPU. The whole cluster depends on
/// the control plane, so it takes priority over local workloads.
const PARENT_WEIGHTS: Weights = Weights {
    cpu: 1_000,
    io: 1_000,
};

/// The lifecycle stage of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Not serving yet.
    Starting,
    /// Has served at least once, or has been starting for too long.
    Serving,
}

/// CPU and I/O weights. The kernel's default is 100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Weights {
    cpu: u16,
    io: u16,
}

impl Weights {
    /// VIP lease and etcd heartbeats must not queue behind a busy API server, because a late one costs the cluster its leader.
    /// Controllers can wait. A starting API server is CPU-bound for seconds, so serving components come first. A starting etcd keeps
    /// its full weight because its peers wait for it.
    fn of(component: ComponentName, stage: Stage) -> Self {
        let (cpu, io) = match (component, stage) {
            (ComponentName::Khavip, _) => (1_000, 100),
            (ComponentName::Etcd, _) => (500, 500),
            (ComponentName::KubeApiserver, Stage::Serving) => (200, 100),
            (
                ComponentName::KubeControllerManager | ComponentName::KubeScheduler,
                Stage::Serving,
            ) => (100, 100),
            (_, Stage::Starting) => (50, 100),
        };
        Self { cpu, io }
    }
}

/// Sets the autogroup niceness of the session that `pid` leads. Has no effect if a cgroup controls the CPU or autogroups are off.
pub(crate) fn set_autogroup_niceness(pid: u32, component: ComponentName, stage: Stage) {
    let niceness = niceness(Weights::of(component, stage).cpu);
    if let Err(error) = fs::write(format!("/proc/{pid}/autogroup"), niceness.to_string()) {
        tracing::debug!(%component, %error, "cannot set the autogroup CPU priority");
    }
}

/// Sets the weights of the component's cgroup, if it exists, for `stage`.
pub(crate) fn set_weights(name: &str, component: ComponentName, stage: Stage) {
    if let Some(parent) = root().map(|root| root.join(PARENT)) {
        let directory = parent.join(name);
        if directory.exists() {
            write_weights(&parent, &directory, Weights::of(component, stage));
        }
    }
}

/// Each niceness step changes the share by a factor of 1.25 (sched(7)). Niceness 0 equals weight 100.
fn niceness(weight: u16) -> i8 {
    let steps = (f64::from(weight) / 100.0).ln() / 1.25_f64.ln();
    // Clamped to the kernel's range before the cast.
    #[expect(clippy::cast_possible_truncation, reason = "between -20 and 19")]
    let niceness = (-steps).round().clamp(-20.0, 19.0) as i8;
    niceness
}

/// Makes the cgroup `khactl/NAME` below the root of the unified hierarchy, outside of any service's,
/// and opens its `cgroup.procs` for a child to move itself there. `None` where that is not possible.
pub(crate) fn prepare(name: &str, component: ComponentName) -> Option<OwnedFd> {
    prepare_below(&root()?, name, Weights::of(component, Stage::Starting))
}

fn prepare_below(root: &Path, name: &str, weights: Weights) -> Option<OwnedFd> {
    let parent = root.join(PARENT);
    let directory = parent.join(name);
    fs::create_dir_all(&directory).ok()?;
    write_weights(&parent, &directory, weights);
    let procs = OpenOptions::new()
        .write(true)
        .open(directory.join("cgroup.procs"))
        .ok()?;
    Some(procs.into())
}

/// Best effort: skips controllers that are bound to cgroup v1 or not delegated.
fn write_weights(parent: &Path, directory: &Path, weights: Weights) {
    let given = fs::read_to_string(parent.join("cgroup.controllers")).unwrap_or_default();
    for (controller, together, own) in [
        ("cpu", PARENT_WEIGHTS.cpu, weights.cpu),
        ("io", PARENT_WEIGHTS.io, weights.io),
    ] {
        if !given.split_whitespace().any(|found| found == controller) {
            continue;
        }
        let file = format!("{controller}.weight");
        let on = format!("+{controller}");
        let written = fs::write(parent.join(&file), together.to_string())
            .and_then(|()| fs::write(parent.join("cgroup.subtree_control"), on))
            .and_then(|()| fs::write(directory.join(&file), own.to_string()));
        if let Err(error) = written {
            tracing::debug!(directory = %directory.display(), controller, %error, "cannot set the cgroup weight");
        }
    }
}

/// Kills all processes in the cgroup, if it exists. Needs Linux 5.14.
pub(crate) fn kill(name: &str) {
    if let Some(root) = root() {
        // If this fails, the processes are still found by their markers and session.
        let _ = OpenOptions::new()
            .write(true)
            .open(root.join(PARENT).join(name).join("cgroup.kill"))
            .and_then(|mut file| std::io::Write::write_all(&mut file, b"1"));
    }
}

/// Removes the cgroup if nothing is in it.
pub(crate) fn remove(name: &str) {
    if let Some(root) = root() {
        // Fails harmlessly while the cgroup has processes.
        let _ = fs::remove_dir(root.join(PARENT).join(name));
    }
}

/// Removes the parent cgroup, unless another supervisor on this machine uses it.
pub(crate) fn remove_parent() {
    if let Some(root) = root() {
        // Fails while it has children.
        let _ = fs::remove_dir(root.join(PARENT));
    }
}

/// The memory events of all components together; `None` without the memory controller.
pub(crate) fn memory_events() -> Option<String> {
    fs::read_to_string(root()?.join(PARENT).join("memory.events")).ok()
}

fn root() -> Option<PathBuf> {
    unified(Path::new("/"))
}

/// The unified hierarchy of the machine whose root is that directory.
pub(crate) fn unified(machine: &Path) -> Option<PathBuf> {
    // `cgroup.procs` would also match cgroup v1.
    ROOTS
        .into_iter()
        .map(|root| machine.join(root))
        .find(|root| root.join("cgroup.controllers").exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a mock hierarchy in which `khactl` has these controllers.
    fn mock_hierarchy(controllers: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("khactl/etcd-1");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("cgroup.procs"), "").unwrap();
        fs::write(root.path().join("khactl/cgroup.controllers"), controllers).unwrap();
        root
    }

    fn read(root: &Path, file: &str) -> Option<String> {
        fs::read_to_string(root.join("khactl").join(file)).ok()
    }

    #[test]
    fn niceness_matches_weight() {
        assert_eq!(niceness(100), 0);
        assert_eq!(niceness(125), -1);
        let of = |component| niceness(Weights::of(component, Stage::Serving).cpu);
        assert_eq!(of(ComponentName::Khavip), -10);
        assert_eq!(of(ComponentName::Etcd), -7);
        assert_eq!(of(ComponentName::KubeApiserver), -3);
        assert_eq!((niceness(1), niceness(u16::MAX)), (19, -20));
    }

    #[test]
    fn delegated_controllers_get_weights() {
        let root = mock_hierarchy("cpuset cpu io memory pids\n");
        let weights = Weights::of(ComponentName::Etcd, Stage::Starting);
        assert!(prepare_below(root.path(), "etcd-1", weights).is_some());
        let read = |file| read(root.path(), file);
        assert_eq!(read("etcd-1/cpu.weight").as_deref(), Some("500"));
        assert_eq!(read("etcd-1/io.weight").as_deref(), Some("500"));
        assert_eq!(read("cpu.weight").as_deref(), Some("1000"));
        assert_eq!(read("io.weight").as_deref(), Some("1000"));
    }

    #[test]
    fn the_cgroup_is_created_without_cpu_and_io_controllers() {
        let root = mock_hierarchy("memory pids\n");
        let weights = Weights::of(ComponentName::Etcd, Stage::Starting);
        assert!(prepare_below(root.path(), "etcd-1", weights).is_some());
        assert_eq!(read(root.path(), "cgroup.subtree_control"), None);
        assert_eq!(read(root.path(), "etcd-1/cpu.weight"), None);
        assert_eq!(read(root.path(), "cpu.weight"), None);
    }

    #[test]
    fn dependencies_outweigh_their_dependents() {
        let cpu = |component| Weights::of(component, Stage::Serving).cpu;
        let order = [
            ComponentName::Khavip,
            ComponentName::Etcd,
            ComponentName::KubeApiserver,
            ComponentName::KubeScheduler,
        ];
        assert!(order.windows(2).all(|pair| cpu(pair[0]) > cpu(pair[1])));
    }

    #[test]
    fn a_starting_apiserver_yields_to_serving_components() {
        let cpu = |component, stage| Weights::of(component, stage).cpu;
        let starting = cpu(ComponentName::KubeApiserver, Stage::Starting);
        let serving = ComponentName::ALL.map(|component| cpu(component, Stage::Serving));
        assert!(serving.into_iter().all(|share| share > starting));
        // A starting etcd is the exception, because its peers wait for it.
        assert!(
            cpu(ComponentName::Etcd, Stage::Starting)
                > cpu(ComponentName::KubeApiserver, Stage::Serving)
        );
    }
}
