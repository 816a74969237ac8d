//! The codes of node bundles.

sections! {
    "KHA40xx: node bundles",
    "" {
        NODE_BUNDLE_UNUSABLE = "KHA4000",
            "The node bundle is missing on this host, incomplete, modified, for another architecture, or not a node bundle.",
            "[Create a node bundle](getting-started/bundles.md#node-bundles), import it on this host, and name the directory that the import prints.";
        NODE_BUNDLE_VERSION_SKEW = "KHA4001",
            "The node bundle's kubelet is of a later minor version than the control plane, or too old for it.",
            "Use a node bundle of the control plane's version.";
        NODE_BUNDLE_FOR_CONTROL_PLANE = "KHA4002",
            "A node bundle was named as the control plane's bundle.",
            "Name a bundle for which `khactl bundle list` shows an etcd version.";
        NODE_BUNDLE_IMAGE_INVALID = "KHA4003",
            "An image archive is compressed, damaged or too large, or lacks the named image; or there are too many images.",
            "See [Images](getting-started/bundles.md#images).";
        NODE_BUNDLE_NOT_ON_MEMBER = "KHA4004",
            "Advisory: a member cannot serve the node bundle, because it could not fetch it or its copy is damaged. The control plane \
             is not affected.",
            "Run `khactl bundle import FILE` on one member. Move a damaged copy away; the member then fetches another.";
    }
}
