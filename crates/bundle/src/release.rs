//! The upstream files from which each kind of bundle is made.

use crate::error::BundleError;
use crate::manifest::Manifest;
use crate::node::{self, NodeOptions};
use crate::source::{self, ETCD, ETCD_SINCE_3_5, KUBERNETES, Source};

/// The version of a local binary for which neither an option nor a manifest gives one.
const UNKNOWN: &str = "unknown";

/// One file of an upstream release.
pub(crate) struct Artifact {
    pub(crate) url: String,
    /// The URL of its checksum, or of a list with it.
    pub(crate) checksums: String,
    /// For an archive, what precedes the binaries' names in it. Any other file is the binary itself.
    pub(crate) prefix: Option<String>,
    pub(crate) version: String,
    pub(crate) binaries: Vec<&'static str>,
}

/// The validated identity of a bundle, spelled as in a manifest.
pub(crate) struct Release {
    pub(crate) kubernetes: String,
    /// Empty for a node bundle.
    pub(crate) etcd: String,
    pub(crate) arch: String,
}

impl Release {
    pub(crate) fn control_plane(&self, site: &Source) -> Vec<Artifact> {
        let directory = site.etcd(&self.etcd);
        let name = format!("etcd-v{}-linux-{}", self.etcd, self.arch);
        let etcdutl = has_etcdutl(&self.etcd).then_some(ETCD_SINCE_3_5);
        let mut all = Vec::from(KUBERNETES.map(|binary| self.kubernetes_binary(site, binary)));
        all.push(Artifact {
            url: format!("{directory}/{name}.tar.gz"),
            checksums: format!("{directory}/SHA256SUMS"),
            prefix: Some(format!("{name}/")),
            version: self.etcd.clone(),
            binaries: ETCD.into_iter().chain(etcdutl).collect(),
        });
        all
    }

    /// `existing` is the manifest of a source directory that is itself a bundle.
    pub(crate) fn nodes(
        &self,
        site: &Source,
        options: &NodeOptions,
        existing: Option<&Manifest>,
    ) -> Result<Vec<Artifact>, BundleError> {
        let version = |what: &'static str,
                       asked: Option<&str>,
                       binary: &str,
                       default: &str|
         -> Result<String, BundleError> {
            let asked = asked.map(|text| source::version(what, text)).transpose()?;
            let listed = existing.and_then(|manifest| manifest.programs.get(binary));
            let listed = listed
                .map(|entry| entry.version.clone())
                .filter(|version| version != UNKNOWN);
            match (asked, listed) {
                (Some(asked), Some(listed)) if asked != listed => Err(BundleError::Manifest {
                    reason: format!(
                        "{what} in the source directory is {listed}, but {asked} was requested"
                    ),
                }),
                (Some(version), _) | (None, Some(version)) => Ok(version),
                (None, None) if matches!(site, Source::Directory(_)) => Ok(UNKNOWN.to_owned()),
                (None, None) => Ok(default.to_owned()),
            }
        };
        let containerd = version(
            "the containerd version",
            options.containerd.as_deref(),
            "containerd",
            node::DEFAULT_CONTAINERD,
        )?;
        let runc = version(
            "the runc version",
            options.runc.as_deref(),
            "runc",
            node::DEFAULT_RUNC,
        )?;
        let plugins = version(
            "the CNI plug-ins' version",
            options.cni_plugins.as_deref(),
            "bridge",
            node::DEFAULT_CNI_PLUGINS,
        )?;
        let arch = &self.arch;
        // The static build, because the other one depends on the host's version of glibc.
        let containerd_url = format!(
            "{}/containerd-static-{containerd}-linux-{arch}.tar.gz",
            site.github("containerd/containerd", &containerd)
        );
        let runc_directory = site.github("opencontainers/runc", &runc);
        let plugins_url = format!(
            "{}/cni-plugins-linux-{arch}-v{plugins}.tgz",
            site.github("containernetworking/plugins", &plugins)
        );
        Ok(vec![
            self.kubernetes_binary(site, "kubelet"),
            Artifact {
                checksums: format!("{containerd_url}.sha256sum"),
                url: containerd_url,
                prefix: Some("bin/".to_owned()),
                version: containerd,
                binaries: vec!["containerd", "containerd-shim-runc-v2", "ctr"],
            },
            Artifact {
                url: format!("{runc_directory}/runc.{arch}"),
                checksums: format!("{runc_directory}/runc.sha256sum"),
                prefix: None,
                version: runc,
                binaries: vec!["runc"],
            },
            Artifact {
                checksums: format!("{plugins_url}.sha256"),
                url: plugins_url,
                prefix: Some(String::new()),
                version: plugins,
                binaries: node::CNI_PLUGINS.into(),
            },
        ])
    }

    fn kubernetes_binary(&self, site: &Source, binary: &'static str) -> Artifact {
        let url = site.kubernetes(&self.kubernetes, &self.arch, binary);
        Artifact {
            checksums: format!("{url}.sha256"),
            url,
            prefix: None,
            version: self.kubernetes.clone(),
            binaries: vec![binary],
        }
    }
}

/// etcd took `etcdutl` out of `etcdctl` with 3.5.
fn has_etcdutl(version: &str) -> bool {
    let mut numbers = version
        .split('.')
        .map(|part| part.parse::<u32>().unwrap_or(0));
    (numbers.next(), numbers.next()) >= (Some(3), Some(5))
}
