//! Downloading a bundle straight into a store.

use std::fs;

use khactl_bundle::{Source, Store, host_arch, install};

use crate::binaries::{self, binary, options, path, site};

#[test]
fn an_interrupted_install_resumes_and_leaves_only_the_bundle() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let site = site(host_arch());
    let wanted = options(Source::of(Some(&site.url())), store.join("v1.30.1"));
    let last = path("kubectl", host_arch());

    site.remove(&last);
    assert_eq!(install(&wanted, &mut |_| {}).unwrap_err().code(), "KHA1203");
    assert_eq!(Store::new(&store).list().unwrap().len(), 0);

    site.put(&last, &binary("kubectl", host_arch()));
    site.take_requests();
    install(&wanted, &mut |_| {}).unwrap();
    let first = path("kube-apiserver", host_arch());
    assert!(site.take_requests().iter().all(|asked| asked.path != first));
    assert_eq!(fs::read_dir(&store).unwrap().count(), 1);
    let listed = Store::new(&store).list().unwrap();
    assert_eq!(listed[0].digest, binaries::bundle(dir.path()).digest);

    assert_eq!(install(&wanted, &mut |_| {}).unwrap_err().code(), "KHA1213");
    assert_eq!(site.take_requests().len(), 0);
}
