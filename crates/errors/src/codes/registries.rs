//! The codes of registries and proxies.

sections! {
    "KHA480x: registries and proxies",
    "These codes concern [how nodes pull images](operating/registries.md)." {
        NODE_FILE_INVALID = "KHA4800",
            "A file that `spec.nodes.registries` or `spec.nodes.proxy` names is unreadable or too large, or has the wrong content. \
             Or a changed registry or proxy failed its check from the member.",
            "Put the file on the member that runs the command, or correct the file or the setting. If only the nodes can reach the \
             proxy or the registry, pass `--skip-registry-check` to `config apply`. Nothing was changed.";
        NODE_FILES_NOT_STORED = "KHA4801",
            "The cluster no longer stores the registries' or the proxy's files of that spec revision. It keeps those of ten revisions.",
            "Put the files on a member, and run `khactl config apply` there.";
        NODE_HOST_REGISTRY_CONFLICT = "KHA4803",
            "A node has a `hosts.toml` in `/etc/containerd/certs.d` for a registry whose mirrors or certificates the spec sets. The spec applies.",
            "Move the file's settings into `spec.nodes.registries` and delete the file, or remove them from the spec.";
    }
}
