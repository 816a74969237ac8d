//! Tests creating bundles from working and faulty sites.

use std::fs;
use std::time::Duration;

use khactl_bundle::{BundleError, Progress, Source, create, digest, host_arch};

use crate::binaries::{self, ETCD_RELEASE, KUBERNETES, SIZE, binary, options, path, site};
use crate::upstream::{Fault, Upstream};

fn mirror(site: &Upstream) -> Source {
    Source::of(Some(&site.url()))
}

fn refused(site: &Upstream) -> BundleError {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("b.tar.gz");
    let error = create(&options(mirror(site), out.clone()), &mut |_| {}).unwrap_err();
    assert!(!out.exists(), "nothing has the name of a bundle");
    error
}

#[test]
fn a_mirror_and_a_directory_produce_identical_archives() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let fetched = create(
        &options(mirror(&site), dir.path().join("f.tar.gz")),
        &mut |_| {},
    )
    .unwrap();
    let directory = binaries::bundle(dir.path());
    assert_eq!(fetched.digest, directory.digest);
    assert_eq!(
        fs::read(&fetched.path).unwrap(),
        fs::read(&directory.path).unwrap()
    );
    assert_eq!(
        fetched.sha256,
        digest::of_bytes(&fs::read(&fetched.path).unwrap())
    );
    assert!(!dir.path().join("f.tar.gz.parts").exists());

    let into = create(&options(mirror(&site), dir.path().to_owned()), &mut |_| {}).unwrap();
    let name = into
        .path
        .file_name()
        .unwrap()
        .to_string_lossy()
        .into_owned();
    assert!(
        name.contains(&into.digest[..12]) && name.contains("v1.30.1"),
        "{name}"
    );
    assert_eq!(into.sha256, fetched.sha256);
}

#[test]
fn an_interrupted_download_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let kubectl = path("kubectl", host_arch());
    site.fail(
        &kubectl,
        &[
            Fault::Disconnect(100_000),
            Fault::Unavailable,
            Fault::Disconnect(50_000),
        ],
    );
    let mut broken = 0;
    let options = options(mirror(&site), dir.path().join("b.tar.gz"));
    create(&options, &mut |progress| {
        broken += u32::from(matches!(progress, Progress::Interrupted { .. }));
    })
    .unwrap();
    let ranges: Vec<_> = site
        .take_requests()
        .into_iter()
        .filter(|asked| asked.path == kubectl)
        .map(|asked| (asked.range, asked.if_range.is_some()))
        .collect();
    let after = |bytes: u32| (Some(format!("bytes={bytes}-")), true);
    assert_eq!(
        ranges,
        [
            (None, false),
            after(100_000),
            after(100_000),
            after(150_000)
        ]
    );
    assert_eq!(broken, 3);
}

#[test]
fn the_next_run_resumes_a_failed_download() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let options = options(mirror(&site), dir.path().join("b.tar.gz"));
    let scheduler = path("kube-scheduler", host_arch());
    site.fail(
        &scheduler,
        &[Fault::Disconnect(300_000), Fault::AlwaysDisconnect(0)],
    );
    let error = create(&options, &mut |_| {}).unwrap_err();
    assert_eq!(error.code(), "KHA1202", "{error}");
    site.take_requests();

    site.fail(&scheduler, &[]);
    create(&options, &mut |_| {}).unwrap();
    let asked = site.take_requests();
    let of = |path: &str| {
        asked
            .iter()
            .filter(|asked| asked.path == path)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        of(&path("kube-apiserver", host_arch())).len(),
        0,
        "it was whole"
    );
    let scheduler = of(&scheduler);
    assert_eq!(scheduler.len(), 1);
    assert_eq!(scheduler[0].range.as_deref(), Some("bytes=300000-"));
}

#[test]
fn a_site_without_ranges_and_a_file_that_changed_meanwhile_are_fetched_from_the_beginning() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let (kubectl, scheduler) = (
        path("kubectl", host_arch()),
        path("kube-scheduler", host_arch()),
    );
    site.fail(
        &kubectl,
        &[Fault::Disconnect(100_000), Fault::NoRanges(SIZE * 2)],
    );
    // Half of another file, with that file's tag, as an earlier run may have left them.
    let options = options(mirror(&site), dir.path().join("b.tar.gz"));
    let parts = dir.path().join("b.tar.gz.parts");
    fs::create_dir(&parts).unwrap();
    fs::write(parts.join("kube-scheduler.partial"), vec![7; 1000]).unwrap();
    fs::write(parts.join("kube-scheduler.etag"), "\"another\"").unwrap();
    // Without an ETag, only the checksum detects stale partial contents.
    fs::write(parts.join("kube-apiserver.partial"), vec![7; 1000]).unwrap();
    create(&options, &mut |_| {}).unwrap();
    let asked = site.take_requests();
    let count = |path: &str| asked.iter().filter(|asked| asked.path == path).count();
    assert_eq!(count(&kubectl), 2);
    assert_eq!(count(&scheduler), 1);
    assert_eq!(count(&path("kube-apiserver", host_arch())), 2);
}

#[test]
fn a_slow_download_completes_and_a_stalled_one_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let (slow, stalled) = (
        path("kubectl", host_arch()),
        path("kube-scheduler", host_arch()),
    );
    // The total time exceeds the idle timeout.
    site.fail(&slow, &[Fault::Slow(Duration::from_millis(120))]);
    site.fail(&stalled, &[Fault::Stall(100_000)]);
    let mut options = options(mirror(&site), dir.path().join("b.tar.gz"));
    options.backoff.idle_timeout = Duration::from_secs(1);
    create(&options, &mut |_| {}).unwrap();
    let asked = site.take_requests();
    let ranges = |path: &str| -> Vec<Option<String>> {
        let of_path = asked.iter().filter(|asked| asked.path == path);
        of_path.map(|asked| asked.range.clone()).collect()
    };
    assert_eq!(ranges(&slow).len(), 1);
    assert_eq!(ranges(&stalled), [None, Some("bytes=100000-".to_owned())]);
}

#[test]
fn failed_restarts_keep_the_longest_partial_download() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let options = options(mirror(&site), dir.path().join("b.tar.gz"));
    let kubectl = path("kubectl", host_arch());
    // Every other response is longer than the previous one, but never longer than the first.
    let faults = [Fault::NoRanges(100_000), Fault::NoRanges(50_000)].repeat(10);
    site.fail(&kubectl, &faults);
    let error = create(&options, &mut |_| {}).unwrap_err();
    assert_eq!(error.code(), "KHA1202", "{error}");
    site.take_requests();

    site.fail(&kubectl, &[]);
    create(&options, &mut |_| {}).unwrap();
    let asked = site.take_requests().into_iter();
    let ranges: Vec<_> = asked
        .filter(|asked| asked.path == kubectl)
        .map(|asked| asked.range)
        .collect();
    assert_eq!(ranges, [Some("bytes=100000-".to_owned())]);
}

#[test]
fn wrong_bytes_are_refused_with_both_digests() {
    let site = site(host_arch());
    let mut bytes = binary("kube-controller-manager", host_arch());
    let right = digest::of_bytes(&bytes);
    bytes[SIZE / 2] ^= 1;
    site.put(&path("kube-controller-manager", host_arch()), &bytes);
    let error = refused(&site);
    assert_eq!(error.code(), "KHA1205");
    let text = error.to_string();
    assert!(
        text.contains(&right) && text.contains(&digest::of_bytes(&bytes)),
        "{text}"
    );
}

#[test]
fn wrong_and_useless_checksums_are_refused() {
    let site = site(host_arch());
    let sum = format!("{}.sha256", path("kubectl", host_arch()));
    site.put(&sum, "0".repeat(64).as_bytes());
    assert_eq!(refused(&site).code(), "KHA1205");
    site.put(&sum, b"<html>log in</html>");
    assert_eq!(refused(&site).code(), "KHA1204");

    let site = binaries::site(host_arch());
    site.put(&format!("{ETCD_RELEASE}/SHA256SUMS"), b"");
    assert_eq!(refused(&site).code(), "KHA1204");
}

#[test]
fn a_failed_download_names_the_host_that_it_is_redirected_to() {
    let site = site(host_arch());
    let target = site.url().replace("127.0.0.1", "localhost") + "/moved";
    site.redirect(&path("kube-scheduler", host_arch()), &target);
    site.fail("/moved", &[Fault::Unavailable; 50]);
    let error = refused(&site).to_string();
    assert!(error.contains("redirected to localhost"), "{error}");
}

#[test]
fn a_missing_file_is_reported_without_retries() {
    let site = site(host_arch());
    let path = path(KUBERNETES[0], host_arch());
    site.remove(&path);
    let error = refused(&site);
    assert_eq!(error.code(), "KHA1203");
    assert!(error.to_string().contains(&path), "{error}");
    let asked = site.take_requests();
    assert_eq!(asked.iter().filter(|asked| asked.path == path).count(), 1);
}

#[test]
fn a_mislabeled_binary_of_another_architecture_is_refused() {
    let other = if host_arch() == "amd64" {
        "arm64"
    } else {
        "amd64"
    };
    let site = site(host_arch());
    let bytes = binary("kubectl", other);
    let kubectl = path("kubectl", host_arch());
    site.put(&kubectl, &bytes);
    site.put(
        &format!("{kubectl}.sha256"),
        digest::of_bytes(&bytes).as_bytes(),
    );
    let error = refused(&site);
    assert_eq!(error.code(), "KHA1211");
    assert!(error.to_string().contains(other), "{error}");
}

#[test]
fn a_directory_with_conflicting_metadata_or_a_missing_binary_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    binaries::bundle(dir.path());
    let directory = dir.path().join("programs");
    let source = Source::Directory(directory.clone());
    let refused = || {
        let options = options(source.clone(), dir.path().join("again.tar.gz"));
        create(&options, &mut |_| {}).unwrap_err().code()
    };
    let sum = directory.join("kubectl.sha256");
    fs::write(&sum, format!("{}  kubectl\n", "0".repeat(64))).unwrap();
    assert_eq!(refused(), "KHA1205");
    fs::remove_file(&sum).unwrap();
    let manifest = serde_json::json!({
        "kubernetes": "v1.29.0", "etcd": "3.5.16", "arch": host_arch(), "programs": {},
    });
    fs::write(directory.join("manifest.json"), manifest.to_string()).unwrap();
    assert_eq!(refused(), "KHA1209");
    fs::remove_file(directory.join("manifest.json")).unwrap();
    fs::remove_file(directory.join("etcd")).unwrap();
    assert_eq!(refused(), "KHA1206");
}
