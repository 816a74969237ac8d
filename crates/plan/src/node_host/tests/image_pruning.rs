//! The thresholds of `nodes.pruneImages` against those of the trash and the built-in backup.

use khactl_backup::{Reserve, Space};
use khactl_model::spec::ClusterSpec;
use serde_json::json;

use crate::node_host::trash::{Amount, Disk};
use crate::nodes::config;

#[test]
fn images_are_deleted_before_the_trash_and_the_backup() {
    let spec = ClusterSpec::parse(
        "apiVersion: khactl.io/v1alpha1\nkind: Cluster\nmetadata: {name: prod}\nspec:\n  \
         vip: {addresses: [10.77.0.100/24]}\n  nodes: {bundle: /n, pruneImages: true}\n  \
         controlPlane: {kubernetesVersion: v1.34.3, bundle: /b}\n",
    );
    let settings = json!(config(&spec.unwrap(), "", "").kubelet);
    assert_eq!(
        settings,
        json!({"imageGCHighThresholdPercent": 70, "imageGCLowThresholdPercent": 65})
    );
    let amount = |bytes| Amount { bytes, inodes: 0 };
    let disk = Disk {
        total: amount(100 << 30),
        free: amount(30 << 30),
        holds_pods: true,
        holds_images: true,
    };
    assert!(disk.shortage(&settings, &[]).is_zero());
    let reserve = Reserve {
        etcd_directory: "/nonexistent".into(),
        quota_bytes: u64::MAX,
        kubelet_files: Vec::new(),
        kubelet_flags: Vec::new(),
    };
    let mut space = Space::default();
    space.total.bytes = disk.total.bytes;
    assert!(reserve.of(space).bytes < disk.free.bytes);
}
