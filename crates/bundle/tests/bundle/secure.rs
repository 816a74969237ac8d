//! Tests downloads over TLS: trust, interruptions and proxies.

use std::path::PathBuf;

use khactl_bundle::{
    Access, BundleError, BundleOptions, Created, Source, create, digest, host_arch,
};

use crate::binaries::{self, KUBERNETES, SIZE, binary, options, path, site};
use crate::front::{Ca, Close, serve_tls};
use crate::proxy::Proxy;
use crate::upstream::{Fault, Upstream};

/// An expiry year far in the future.
const LATER: i32 = 4000;
const HERE: &str = "127.0.0.1";
const MIRROR: &str = "https://mirror.test";

fn made(from: &str, access: Access, out: PathBuf) -> Result<Created, BundleError> {
    let options = BundleOptions {
        access,
        ..options(Source::of(Some(from)), out)
    };
    create(&options, &mut |_| {})
}

fn refused(from: &str, access: Access) -> BundleError {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("b.tar.gz");
    let error = made(from, access, out.clone()).unwrap_err();
    assert!(!out.exists(), "nothing has the name of a bundle");
    error
}

fn trusting(ca: &Ca) -> Access {
    Access::trusting([ca.certificate.clone()])
}

fn with(access: Access, from: &str, environment: &[(&str, &str)]) -> Result<Access, BundleError> {
    access.with_environment(&Source::of(Some(from)), |name| {
        let found = environment.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

/// Serves `site` over TLS on loopback, and returns its URL.
fn tls_url(site: &Upstream, ca: &Ca, close: Close) -> String {
    let address = serve_tls(site.address(), ca.server(HERE, LATER), close);
    format!("https://{address}")
}

/// The ranges requested for `path` since the last call.
fn ranges(site: &Upstream, path: &str) -> Vec<Option<String>> {
    let asked = site.take_requests().into_iter();
    let of_path = asked.filter(|asked| asked.path == path);
    of_path.map(|asked| asked.range).collect()
}

#[test]
fn a_mirror_with_a_trusted_private_ca_produces_the_same_bundle() {
    let dir = tempfile::tempdir().unwrap();
    let (site, ca) = (site(host_arch()), Ca::new());
    let url = tls_url(&site, &ca, Close::Graceful);
    let fetched = made(&url, trusting(&ca), dir.path().join("f.tar.gz")).unwrap();
    assert_eq!(fetched.digest, binaries::bundle(dir.path()).digest);
}

#[test]
fn an_untrusted_site_gets_no_request_and_no_retry() {
    let site = site(host_arch());
    let (ours, theirs) = (Ca::new(), Ca::new());
    for (config, why) in [
        (theirs.server(HERE, LATER), "another authority's"),
        (ours.server("mirror.test", LATER), "another name's"),
        (ours.server(HERE, 2000), "it has ended"),
    ] {
        let address = serve_tls(site.address(), config, Close::Graceful);
        let error = refused(&format!("https://{address}"), trusting(&ours));
        assert_eq!(error.code(), "KHA1214", "{why}: {error}");
        assert!(error.to_string().contains("SSL_CERT_FILE"), "{error}");
        assert!(site.take_requests().is_empty(), "{why}");
    }
}

#[test]
fn a_tls_download_resumes_with_or_without_close_notify() {
    let kubectl = path("kubectl", host_arch());
    for close in [Close::Graceful, Close::Cut] {
        let dir = tempfile::tempdir().unwrap();
        let (site, ca) = (site(host_arch()), Ca::new());
        let url = tls_url(&site, &ca, close);
        site.fail(&kubectl, &[Fault::Disconnect(100_000)]);
        // A truncated checksum must be retried too.
        site.fail(&format!("{kubectl}.sha256"), &[Fault::Disconnect(32)]);
        made(&url, trusting(&ca), dir.path().join("b.tar.gz")).unwrap();
        assert_eq!(
            ranges(&site, &kubectl),
            [None, Some("bytes=100000-".to_owned())],
            "{close:?}"
        );
    }
}

#[test]
fn checksums_are_also_verified_over_tls() {
    let (site, ca) = (site(host_arch()), Ca::new());
    let mut bytes = binary(KUBERNETES[0], host_arch());
    bytes[SIZE / 2] ^= 1;
    site.put(&path(KUBERNETES[0], host_arch()), &bytes);
    let url = tls_url(&site, &ca, Close::Graceful);
    let error = refused(&url, trusting(&ca));
    assert_eq!(error.code(), "KHA1205");
    let found = digest::of_bytes(&bytes);
    assert!(error.to_string().contains(&found), "{error}");
}

#[test]
fn a_redirected_download_resumes() {
    let dir = tempfile::tempdir().unwrap();
    let (site, store, ca) = (site(host_arch()), Upstream::start(), Ca::new());
    let kubectl = path("kubectl", host_arch());
    store.put("/store", &binary("kubectl", host_arch()));
    store.fail("/store", &[Fault::Disconnect(100_000)]);
    let there = tls_url(&store, &ca, Close::Graceful);
    site.redirect(&kubectl, &format!("{there}/store"));
    let url = tls_url(&site, &ca, Close::Graceful);
    made(&url, trusting(&ca), dir.path().join("b.tar.gz")).unwrap();
    let both = [None, Some("bytes=100000-".to_owned())];
    assert_eq!(ranges(&site, &kubectl), both);
    assert_eq!(ranges(&store, "/store"), both);
}

#[test]
fn a_proxy_leads_to_a_site_whose_name_this_machine_does_not_know() {
    let dir = tempfile::tempdir().unwrap();
    let (site, ca) = (site(host_arch()), Ca::new());
    let config = ca.server("mirror.test", LATER);
    let front = serve_tls(site.address(), config, Close::Graceful);
    let proxy = Proxy::start("mirror.test:443", front);
    let access = with(trusting(&ca), MIRROR, &[("HTTPS_PROXY", &proxy.url())]).unwrap();
    let out = dir.path().join("b.tar.gz");
    made(MIRROR, access, out).unwrap();
    // One connection per file: each Kubernetes binary and its checksum, and etcd's archive and checksum list.
    let connections = KUBERNETES.len() * 2 + 2;
    assert_eq!(
        proxy.asked(),
        vec!["CONNECT mirror.test:443 HTTP/1.1"; connections]
    );
}

#[test]
fn a_proxy_refusal_is_reported() {
    let (site, ca) = (site(host_arch()), Ca::new());
    let proxy = Proxy::start("elsewhere.test:443", site.address());
    let access = with(trusting(&ca), MIRROR, &[("HTTPS_PROXY", &proxy.url())]).unwrap();
    let error = refused(MIRROR, access);
    assert_eq!(error.code(), "KHA1202");
    assert!(error.to_string().contains("the proxy refused"), "{error}");
    assert!(site.take_requests().is_empty());
}

#[test]
fn the_variable_of_the_scheme_wins_and_keeps_its_credentials() {
    let site = Upstream::start();
    let proxy = Proxy::start("elsewhere.test:443", site.address());
    let url = proxy.url().replace("http://", "ann:p%40ss@");
    let socks = "socks5://127.0.0.1:1080";
    for environment in [
        [
            ("ALL_PROXY", socks),
            ("HTTPS_PROXY", ""),
            ("https_proxy", &url),
        ],
        [
            ("HTTPS_PROXY", ""),
            ("NO_PROXY", "other.test"),
            ("HTTP_PROXY", &url),
        ],
    ] {
        let before = proxy.logins().len();
        refused(
            MIRROR,
            with(Access::default(), MIRROR, &environment).unwrap(),
        );
        assert_eq!(proxy.logins()[before], "Basic YW5uOnBAc3M=");
    }
    let environment = [("HTTPS_PROXY", socks), ("HTTP_PROXY", &url)];
    assert!(with(Access::default(), "http://mirror.test", &environment).is_ok());
}

#[test]
fn an_unusable_proxy_is_refused_without_its_password_unless_the_site_bypasses_it() {
    let list = "corp.test, 10.0.0.0/8,,fd00::/64 fd01::1,*.lab.test";
    for (list, host, is_direct) in [
        (list, "corp.test", true),
        (list, "Mirror.Corp.test:8443", true),
        (list, "notcorp.test", false),
        (list, "10.1.2.3", true),
        (list, "192.0.2.3", false),
        (list, "[fd00::5]:8443", true),
        (list, "[fd01:0::1]", true),
        (list, "[fd01::2]", false),
        (list, "a.lab.test", true),
        ("*", "a.test", true),
        ("*", "192.0.2.3", true),
    ] {
        for proxy in ["socks5://ann:secret@p:1080", "ftp://ann:secret@p:21"] {
            let environment = [("HTTPS_PROXY", proxy), ("no_proxy", list)];
            let outcome = with(Access::default(), &format!("https://{host}"), &environment);
            assert_eq!(outcome.is_ok(), is_direct, "{host}");
            if let Err(error) = outcome {
                assert_eq!(error.code(), "KHA1201", "{proxy}");
                assert!(!error.to_string().contains("secret"), "{error}");
            }
        }
    }
}

#[test]
fn a_site_in_no_proxy_is_contacted_directly() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(host_arch());
    let proxy = Proxy::start("elsewhere.test:443", site.address());
    let environment = [
        ("HTTP_PROXY", &*proxy.url()),
        ("NO_PROXY", "a.test 127.0.0.0/8"),
    ];
    let access = with(Access::default(), &site.url(), &environment).unwrap();
    made(&site.url(), access, dir.path().join("b.tar.gz")).unwrap();
    assert!(proxy.asked().is_empty());
}
