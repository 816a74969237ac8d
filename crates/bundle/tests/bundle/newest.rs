//! Resolving a minor version.

use khactl_bundle::{Access, BackoffPolicy, Source};

use crate::upstream::Upstream;

#[test]
fn only_a_release_of_the_requested_minor_is_accepted() {
    let site = Upstream::start();
    let source = Source::Mirror(site.url());
    let newest = || source.newest_patch(37, &Access::default(), BackoffPolicy::default());
    assert_eq!(newest().unwrap_err().code(), "KHA1215");
    for answer in ["v1.38.0", "v1.37.0-rc.1", "v1.37.4/..", "<html>"] {
        site.put("/release/stable-1.37.txt", answer.as_bytes());
        assert_eq!(newest().unwrap_err().code(), "KHA1215", "{answer}");
    }
    site.put("/release/stable-1.37.txt", b"v1.37.4\n");
    assert_eq!(newest().unwrap(), "v1.37.4");
}
