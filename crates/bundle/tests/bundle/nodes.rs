//! Node bundles, from a release site or a directory into a store.

use std::fs;
use std::path::{Path, PathBuf};

use khactl_bundle::node::{BINARIES, CNI_PLUGINS, Image, NodeOptions, PAUSE_IMAGE};
use khactl_bundle::{
    BundleOptions, Contents, MANIFEST, Manifest, Source, Staging, Store, create, digest, host_arch,
    install,
};
use serde_json::{Value, json};

use crate::binaries::{self, binary, path, tar_gz};
use crate::upstream::Upstream;

const RUNC: &str = "/opencontainers/runc/releases/download/v1.3.0";

fn site() -> Upstream {
    site_for(host_arch())
}

fn site_for(arch: &str) -> Upstream {
    let site = Upstream::start();
    let publish = |path: &str, suffix: &str, bytes: &[u8]| {
        let line = format!(
            "{}  {}\n",
            digest::of_bytes(bytes),
            path.rsplit('/').next().unwrap()
        );
        site.put(path, bytes);
        site.put(&format!("{path}.{suffix}"), line.as_bytes());
    };
    let archive = |top: &str, names: &[&str]| {
        tar_gz(
            names
                .iter()
                .map(|name| (format!("{top}/{name}"), binary(name, arch))),
        )
    };
    publish(&path("kubelet", arch), "sha256", &binary("kubelet", arch));
    publish(
        &format!(
            "/containerd/containerd/releases/download/v2.1.4/containerd-static-2.1.4-linux-{arch}.tar.gz"
        ),
        "sha256sum",
        &archive(
            "bin",
            &[
                "containerd",
                "containerd-shim-runc-v2",
                "containerd-stress",
                "ctr",
            ],
        ),
    );
    publish(
        &format!(
            "/containernetworking/plugins/releases/download/v1.8.0/cni-plugins-linux-{arch}-v1.8.0.tgz"
        ),
        "sha256",
        &archive(".", &CNI_PLUGINS),
    );
    let runc = binary("runc", arch);
    let signed = format!(
        "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA512\n\n{}  runc.{arch}\n",
        digest::of_bytes(&runc)
    );
    site.put(&format!("{RUNC}/runc.{arch}"), &runc);
    site.put(&format!("{RUNC}/runc.sha256sum"), signed.as_bytes());
    site
}

fn versions() -> NodeOptions {
    NodeOptions {
        containerd: Some("v2.1.4".to_owned()),
        runc: Some("1.3.0".to_owned()),
        cni_plugins: Some("1.8.0".to_owned()),
        images: Vec::new(),
    }
}

fn options(from: &str, nodes: NodeOptions, out: PathBuf) -> BundleOptions {
    BundleOptions {
        contents: Contents::Nodes(nodes),
        ..binaries::options(Source::of(Some(from)), out)
    }
}

/// An image whose archive has only the document that names it.
fn image(dir: &Path, reference: &str, name: &str, document: &Value) -> Image {
    let text = document.to_string();
    let path = dir.join(digest::of_bytes(text.as_bytes()));
    let mut tar = tar::Builder::new(fs::File::create(&path).unwrap());
    let mut header = tar::Header::new_ustar();
    header.set_size(text.len() as u64);
    tar.append_data(&mut header, name, text.as_bytes()).unwrap();
    tar.finish().unwrap();
    Image::parse(&format!("{reference}={}", path.display())).unwrap()
}

fn docker(dir: &Path, reference: &str, tag: &str) -> Image {
    image(
        dir,
        reference,
        "manifest.json",
        &json!([{"RepoTags": [tag]}]),
    )
}

fn manifest_of(bundle: &Path) -> Manifest {
    Manifest::parse(&fs::read(bundle.join(MANIFEST)).unwrap()).unwrap()
}

#[test]
fn a_node_bundle_with_images_is_created_imported_and_repacked() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let pause = "registry.k8s.io/pause:3.10.1";
    let index = json!({"manifests": [{"annotations": {"io.containerd.image.name": pause}}]});
    let images = vec![
        image(dir, pause, "index.json", &index),
        docker(dir, "app:2", "app:2"),
        docker(dir, "app:1", "app:1"),
    ];
    let wanted = options(
        &site().url(),
        NodeOptions {
            images,
            ..versions()
        },
        dir.to_owned(),
    );
    let made = create(&wanted, &mut |_| {}).unwrap();

    let store = Store::new(dir.join("store"));
    let imported = store.import(&made.path, None, None).unwrap();
    assert_eq!(imported.path, dir.join("store/nodes-v1.30.1"));
    for name in BINARIES.into_iter().chain(CNI_PLUGINS) {
        let found = fs::read(imported.path.join(name)).unwrap();
        assert_eq!(
            digest::of_bytes(&found),
            digest::of_bytes(&binary(name, host_arch())),
            "{name}"
        );
    }
    let mut manifest = manifest_of(&imported.path);
    assert_eq!((manifest.programs.len(), manifest.node_fault()), (12, None));
    assert_eq!(manifest.programs["ctr"].version, "2.1.4");
    assert_eq!(manifest.programs[PAUSE_IMAGE].version, pause);
    assert_eq!(
        manifest.programs["image-app-2.tar"].version,
        "docker.io/library/app:2"
    );
    manifest.programs.remove("portmap");
    assert!(manifest.node_fault().unwrap().contains("portmap"));

    store
        .import(&binaries::bundle(dir).path, None, None)
        .unwrap();
    let listed = store.list().unwrap();
    assert!(!listed[0].is_for_nodes() && listed[1].is_for_nodes());

    let repack = |nodes| {
        create(
            &options(imported.path.to_str().unwrap(), nodes, dir.join("again")),
            &mut |_| {},
        )
    };
    assert_eq!(repack(NodeOptions::default()).unwrap().sha256, made.sha256);
    let runc = Some("1.3.1".to_owned());
    assert_eq!(
        repack(NodeOptions { runc, ..versions() })
            .unwrap_err()
            .code(),
        "KHA1209"
    );
    let archive = imported.path.join(PAUSE_IMAGE);
    fs::write(
        &archive,
        [fs::read(&archive).unwrap(), vec![0; 512]].concat(),
    )
    .unwrap();
    assert_eq!(repack(versions()).unwrap_err().code(), "KHA1210");
}

#[test]
fn unusable_images_are_refused_before_any_download() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, site) = (dir.path(), site());
    let compressed = dir.join("app.tar.gz");
    fs::write(
        &compressed,
        tar_gz([("manifest.json".to_owned(), b"[]".to_vec())]),
    )
    .unwrap();
    let tagged = |name: &str, count: u8| -> Vec<Image> {
        let references = (0..count).map(|tag| format!("{name}:{tag}"));
        references
            .map(|reference| docker(dir, &reference, &reference))
            .collect()
    };
    for (images, reason) in [
        (
            vec![docker(dir, "app:1", "app:2")],
            "docker.io/library/app:2",
        ),
        (
            vec![Image::parse(&format!("app={}", compressed.display())).unwrap()],
            "uncompressed",
        ),
        (tagged("pause", 2), "sandbox image"),
        (tagged("app", 24), "at most 23"),
    ] {
        let wanted = options(
            &site.url(),
            NodeOptions {
                images,
                ..versions()
            },
            dir.join("out"),
        );
        let error = create(&wanted, &mut |_| {}).unwrap_err();
        assert_eq!(error.code(), "KHA4003");
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(site.take_requests().len(), 0);
}

#[test]
fn a_modified_runtime_is_not_installed_and_local_versions_are_not_guessed() {
    let dir = tempfile::tempdir().unwrap();
    let (site, arch) = (site(), host_arch());
    let wanted = options(&site.url(), versions(), dir.path().join("nodes"));
    site.put(&format!("{RUNC}/runc.{arch}"), &binary("other", arch));
    assert_eq!(install(&wanted, &mut |_| {}).unwrap_err().code(), "KHA1205");
    assert!(!wanted.out.exists());
    site.put(&format!("{RUNC}/runc.{arch}"), &binary("runc", arch));
    install(&wanted, &mut |_| {}).unwrap();

    fs::remove_file(wanted.out.join(MANIFEST)).unwrap();
    let local = options(
        wanted.out.to_str().unwrap(),
        NodeOptions::default(),
        dir.path().join("local"),
    );
    install(&local, &mut |_| {}).unwrap();
    assert_eq!(manifest_of(&local.out).programs["runc"].version, "unknown");
}

#[test]
fn a_member_imports_a_bundle_of_another_architecture_that_a_node_refuses() {
    let dir = tempfile::tempdir().unwrap();
    let arch = if host_arch() == "amd64" {
        "arm64"
    } else {
        "amd64"
    };
    let wanted = BundleOptions {
        arch: arch.to_owned(),
        ..options(&site_for(arch).url(), versions(), dir.path().to_owned())
    };
    let made = create(&wanted, &mut |_| {}).unwrap();
    let store = Store::new(dir.path().join("store"));
    let imported = store.import(&made.path, None, None).unwrap();
    assert!(imported.path.ends_with(format!("nodes-v1.30.1-{arch}")));
    let text = fs::read(imported.path.join(MANIFEST)).unwrap();
    let refused = Staging::begin(&dir.path().join("node"), &text).unwrap_err();
    assert_eq!(refused.code(), "KHA1211");
}
