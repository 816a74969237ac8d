//! Gives containerd, runc and their directories the types that container-selinux expects. A new file inherits the type of its
//! directory, so the rules of `packaging/label-bundles` apply only when the file system is relabeled.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use crate::config::Config;
use crate::tool;

/// Does nothing without SELinux and that policy. A failure is only logged, because containerd also runs with the inherited types.
pub(crate) async fn label(config: &Config, containerd: &Path) {
    let needed = [
        "sys/fs/selinux/enforce",
        "usr/share/containers/selinux/contexts",
    ];
    if config.nested
        || needed
            .into_iter()
            .any(|path| tool::is_missing(config.host(path)))
    {
        return;
    }
    for name in ["containerd", "containerd-shim-runc-v2", "runc"] {
        set_type(&containerd.with_file_name(name), "container_runtime_exec_t").await;
    }
    for (directory, kind) in [
        (config.data("containerd"), "container_var_lib_t"),
        (config.runtime("containerd"), "container_var_run_t"),
        (config.runtime("runc"), "container_var_run_t"),
    ] {
        // `chcon` reports a directory that could not be created.
        let _ = DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(&directory);
        set_type(&directory, kind).await;
    }
}

async fn set_type(path: &Path, kind: &str) {
    let path = path.display().to_string();
    if tool::run("chcon", &["--type", kind, path.as_str()])
        .await
        .is_err()
    {
        tracing::warn!("cannot give {path} the SELinux type {kind}");
    }
}
