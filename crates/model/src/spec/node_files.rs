//! The files that `spec.nodes.registries` and `spec.nodes.proxy` name.
//!
//! Their contents are one sealed secret. Unlike an entry of `spec.files`, it is not named after a digest, from which a password could
//! be guessed, but after the arbitrary `spec.nodes.filesId`.

use std::collections::BTreeMap;

use super::ClusterSpec;
use crate::nodes::Secret;

/// The names of these secrets begin with this, and so with [`super::FILE_SECRET`].
pub const NODE_FILES_SECRET: &str = "file/nodes/";

/// Each file's content, by [`NodeFileKind::field`]. The secret is its JSON form.
pub type NodeFileContents = BTreeMap<String, Secret>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFileKind {
    Ca,
    Certificate,
    Key,
    Password,
}

impl NodeFileKind {
    /// The field that names this file for a registry, or for the proxy if that is `None`.
    pub fn field(self, registry: Option<&str>) -> String {
        let name = match self {
            Self::Ca => "caFile",
            Self::Certificate => "certFile",
            Self::Key => "keyFile",
            Self::Password => "passwordFile",
        };
        match registry {
            Some(registry) => format!("spec.nodes.registries.{registry}.{name}"),
            None => format!("spec.nodes.proxy.{name}"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeFile<'a> {
    /// `None` for the proxy.
    pub registry: Option<&'a str>,
    pub kind: NodeFileKind,
    pub path: &'a str,
}

impl NodeFile<'_> {
    pub fn field(&self) -> String {
        self.kind.field(self.registry)
    }
}

impl ClusterSpec {
    pub fn node_files(&self) -> Vec<NodeFile<'_>> {
        let Some(nodes) = &self.nodes else {
            return Vec::new();
        };
        let of_registries = nodes.registries.iter().flat_map(|(name, registry)| {
            [
                (NodeFileKind::Ca, &registry.ca_file),
                (NodeFileKind::Certificate, &registry.cert_file),
                (NodeFileKind::Key, &registry.key_file),
                (NodeFileKind::Password, &registry.password_file),
            ]
            .map(|(kind, path)| (Some(name.as_str()), kind, path))
        });
        let proxy = nodes.proxy.iter();
        of_registries
            .chain(proxy.map(|proxy| (None, NodeFileKind::Password, &proxy.password_file)))
            .filter_map(|(registry, kind, path)| {
                Some(NodeFile {
                    registry,
                    kind,
                    path: path.as_deref()?,
                })
            })
            .collect()
    }

    /// The name of the secret that holds the contents of [`Self::node_files`].
    pub fn node_files_secret(&self) -> Option<String> {
        let id = self.nodes.as_ref()?.files_id.as_ref()?;
        Some(format!("{NODE_FILES_SECRET}{id}"))
    }
}
