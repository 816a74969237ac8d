//! Runtime handlers other than plain runc: whether the host can run them, and their containers.

use std::path::{Path, PathBuf};

use khactl_model::spec::ContainerdSpec;
use tokio::process::Command;

use crate::config::Config;
use crate::error::Result;
use crate::{tool, volumes};

const RUNC_SHIM: &str = "containerd-shim-runc-v2";

/// What the spec needs and the host lacks. `search_path` is containerd's `PATH`.
pub(crate) fn lacking(config: &Config, spec: &ContainerdSpec, search_path: &str) -> Vec<String> {
    let mut found = Vec::new();
    if spec.selinux == Some(true) && tool::is_missing(config.host("sys/fs/selinux/enforce")) {
        found.push("SELinux".to_owned());
    }
    for (name, handler) in &spec.runtimes {
        let mut parts = handler.shim().rsplit('.');
        let (version, runtime) = (
            parts.next().unwrap_or_default(),
            parts.next().unwrap_or_default(),
        );
        let shim = format!("containerd-shim-{runtime}-{version}");
        let mut directories = search_path.split(':').map(Path::new);
        // The bundle has the shim of runc.
        let has_shim = shim == RUNC_SHIM || directories.any(|one| one.join(&shim).is_file());
        let binary = handler
            .binary
            .clone()
            .filter(|path| !Path::new(path).is_file());
        let missing = (!has_shim).then_some(shim).or(binary);
        found.extend(missing.map(|program| format!("{program} for the runtime handler {name}")));
    }
    found
}

/// containerd's directory of a running container.
pub(crate) fn task(config: &Config, id: &str) -> PathBuf {
    config
        .runtime("containerd/io.containerd.runtime.v2.task/k8s.io")
        .join(id)
}

/// The path of the container's shim, unless that runs plain runc.
fn shim(config: &Config, id: &str) -> Option<String> {
    let read = |name: &str| tool::text(task(config, id).join(name));
    let shim = read("shim-binary-path");
    let is_plain = shim.is_empty() || (shim.ends_with(RUNC_SHIM) && read("runtime").is_empty());
    (!is_plain).then_some(shim)
}

/// The containers and sandboxes of other handlers, which runc may not know.
pub(crate) fn ids(config: &Config) -> Vec<String> {
    let mut ids = tool::names_in(task(config, ""));
    ids.retain(|id| shim(config, id).is_some());
    ids
}

/// Kills and deletes such a container as containerd does after the loss of its shim. containerd must have stopped.
pub(crate) async fn delete(config: &Config, id: &str) -> Result<()> {
    let Some(shim) = shim(config, id) else {
        return Ok(());
    };
    let directory = task(config, id);
    // The shim of runc must find runc, and its path may be that of a bundle that has been removed.
    let search_path = format!(
        "{}:{}",
        config.data("bin").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let mut command = Command::new(if shim.ends_with(RUNC_SHIM) {
        RUNC_SHIM
    } else {
        shim.as_str()
    });
    command
        .env("PATH", search_path)
        .current_dir(&directory)
        .args(["-namespace", "k8s.io", "-id", id, "-address"])
        .arg(config.runtime("containerd.sock"))
        .arg("-bundle")
        .arg(&directory)
        .arg("delete");
    tool::run_with(command, "").await?;
    volumes::remove(&[directory]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_programs_and_selinux_are_named() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        let binary = config.host("bin/crun").display().to_string();
        let runtimes = serde_json::json!({"a": {"binary": binary}, "b": {"type": "io.containerd.runsc.v1"}, "c": {}});
        let spec =
            serde_json::from_value(serde_json::json!({"selinux": true, "runtimes": runtimes}))
                .unwrap();
        let search_path = config.host("bin").display().to_string();
        let expected = [
            "SELinux".to_owned(),
            format!("{binary} for the runtime handler a"),
            "containerd-shim-runsc-v1 for the runtime handler b".to_owned(),
        ];
        assert_eq!(lacking(&config, &spec, &search_path), expected);
        for path in [
            "sys/fs/selinux/enforce",
            "bin/crun",
            "bin/containerd-shim-runsc-v1",
        ] {
            config.put(path, "");
        }
        assert!(lacking(&config, &spec, &search_path).is_empty());
    }

    #[test]
    fn only_containers_that_plain_runc_does_not_run_are_listed() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        for (id, shim, runtime) in [
            ("plain", "/bin/containerd-shim-runc-v2", ""),
            ("starting", "", ""),
            ("crun", "/bin/containerd-shim-runc-v2", "/bin/crun"),
            ("kata", "/bin/containerd-shim-kata-v2", ""),
        ] {
            let directory = task(&config, id).display().to_string();
            config.put(&format!("{directory}/shim-binary-path"), shim);
            config.put(&format!("{directory}/runtime"), runtime);
        }
        let mut found = ids(&config);
        found.sort();
        assert_eq!(found, ["crun", "kata"]);
    }
}
