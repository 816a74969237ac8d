//! The codes of an upgrade's downloads and rehearsal.

sections! {
    "KHA484x: preparing an upgrade",
    "See [Upgrading Kubernetes and etcd](operating/upgrades.md)." {
        UPGRADE_REHEARSAL_FAILED = "KHA4850",
            "The new etcd or API server failed on a snapshot of the cluster, and the current ones passed. Nothing was changed.",
            "Fix the cause in the message, or choose another release. `--skip-rehearsal` upgrades regardless.";
        UPGRADE_NEEDS_IMAGES = "KHA4851",
            "A node bundle contains an image of the current Kubernetes release, and `--kubernetes` downloads no images.",
            "Import a node bundle with the [new images](getting-started/bundles.md#images), and rerun the command.";
    }
}
