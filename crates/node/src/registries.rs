//! containerd's registry directory, and its logins.
//!
//! The directory combines the spec's settings with a copy of /etc/containerd/certs.d. containerd gets only this one, because the
//! pulls of 2.1 and later do not accept a list of directories.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use khactl_errors::codes;
use khactl_model::facts::Problem;
use khactl_model::nodes::Desired;
use khactl_model::spec::split_url;
use serde_json::json;

use crate::config::Config;
use crate::error::NodeError;
use crate::render::CRI;
use crate::tool;

/// Below the data directory.
pub(crate) const DIRECTORY: &str = "registries";
const OPERATOR_DIRECTORY: &str = "etc/containerd/certs.d";
/// It also ends a cycle of symbolic links.
const DEPTH_MAX: usize = 3;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The contents by path, relative to the directory.
type Files = BTreeMap<String, String>;

/// What the directory should contain.
#[derive(Default)]
pub(crate) struct Wanted {
    files: Files,
    /// The registries whose `hosts.toml` in the operator's directory the spec overrides.
    overridden: Vec<String>,
}

impl Wanted {
    pub(crate) fn observe(config: &Config, desired: &Desired) -> Self {
        let (own, theirs) = (config.data(DIRECTORY), config.host(OPERATOR_DIRECTORY));
        let mut files = Files::new();
        // Through a link to khanode's directory, removed settings would be copied back.
        if theirs.canonicalize().ok() != own.canonicalize().ok() {
            read_tree(&theirs, "", &mut files);
        }
        Self::combine(&own, desired, files)
    }

    fn combine(directory: &Path, desired: &Desired, mut files: Files) -> Self {
        let mut configured = BTreeMap::<&str, Vec<&str>>::new();
        for (name, registry) in desired.pulls.iter().flat_map(|pulls| &pulls.registries) {
            let client = registry.client_pem.as_ref().map(|pem| &pem.0);
            let certificates = [
                ("khactl-ca.crt", registry.ca_pem.as_ref()),
                ("khactl-client.cert", client),
            ];
            for (file, pem) in certificates {
                if let Some(pem) = pem {
                    files.insert(format!("{name}/{file}"), pem.clone());
                    configured.entry(name).or_default();
                }
            }
            for url in &registry.mirrors {
                configured.entry(name).or_default().push(url);
            }
        }
        for (name, url) in &desired.registry_mirrors {
            configured.entry(name).or_default().push(url);
        }
        let mut overridden = Vec::new();
        for name in configured.keys() {
            // containerd prefers the directory `HOST_PORT_` to `HOST:PORT`.
            if let Some((host, port)) = name.rsplit_once(':') {
                rename_directory(&mut files, &format!("{host}_{port}_/"), name);
            }
            if files.remove(&format!("{name}/hosts.toml")).is_some() {
                overridden.push((*name).to_owned());
            }
        }
        // containerd finds the certificates by their extensions if there is no hosts.toml, and 1.x rejects one without a mirror.
        configured.retain(|_, mirrors| !mirrors.is_empty());
        for (name, mirrors) in configured {
            let text = hosts_toml(directory, &files, name, &mirrors);
            files.insert(format!("{name}/hosts.toml"), text);
        }
        Self { files, overridden }
    }

    /// The files that are missing or differ, by their names below the data directory.
    pub(crate) fn stale(&self, config: &Config) -> Files {
        let files = self.files.iter();
        files
            .map(|(path, text)| (format!("{DIRECTORY}/{path}"), text.clone()))
            .filter(|(name, text)| tool::text(config.data(name)) != *text)
            .collect()
    }

    /// The paths in the directory that do not belong there. Even an empty directory would hide `_default` from a registry.
    pub(crate) fn strays(&self, config: &Config) -> Vec<String> {
        let (directory, mut strays) = (config.data(DIRECTORY), Vec::new());
        let mut pending = tool::names_in(&directory);
        while let Some(path) = pending.pop() {
            let Ok(found) = directory.join(&path).symlink_metadata() else {
                continue;
            };
            let prefix = format!("{path}/");
            if found.is_dir() && self.files.keys().any(|file| file.starts_with(&prefix)) {
                let names = tool::names_in(directory.join(&path));
                pending.extend(names.iter().map(|name| format!("{prefix}{name}")));
            } else if !(found.is_file() && self.files.contains_key(&path)) {
                strays.push(path);
            }
        }
        strays
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let conflict = |name: &String| {
            let error = NodeError::new(
                codes::NODE_HOST_REGISTRY_CONFLICT,
                format!("use the hosts.toml of {name} in /{OPERATOR_DIRECTORY}"),
                "the spec has mirrors or certificates for this registry, which apply instead",
                "move the file's settings into spec.nodes.registries and delete the file, or remove them from the spec",
            );
            error.problem(name)
        };
        self.overridden.iter().map(conflict).collect()
    }
}

/// Follows symbolic links, as containerd would.
fn read_tree(directory: &Path, prefix: &str, files: &mut Files) {
    for name in tool::names_in(directory) {
        let (path, relative) = (directory.join(&name), format!("{prefix}{name}"));
        let Ok(found) = path.metadata() else { continue };
        if found.is_dir() && prefix.matches('/').count() < DEPTH_MAX {
            read_tree(&path, &format!("{relative}/"), files);
        } else if found.is_file() && (1..=FILE_BYTES_MAX).contains(&found.len()) {
            files.extend(std::fs::read_to_string(path).map(|text| (relative, text)));
        }
    }
}

fn rename_directory(files: &mut Files, prefix: &str, name: &str) {
    *files = std::mem::take(files)
        .into_iter()
        .map(|(path, text)| match path.strip_prefix(prefix) {
            Some(rest) => (format!("{name}/{rest}"), text),
            None => (path, text),
        })
        .collect();
}

/// containerd tries the mirrors in order, and then the registry itself. A JSON string or list is valid TOML too.
fn hosts_toml(directory: &Path, files: &Files, name: &str, mirrors: &[&str]) -> String {
    let mut text = tls_settings(directory, files, name);
    for (index, url) in mirrors.iter().enumerate() {
        // TOML allows a table only once.
        if mirrors[..index].contains(url) {
            continue;
        }
        let (host, path) = split_url(url);
        let _ = writeln!(
            text,
            "[host.{}]\ncapabilities = [\"pull\", \"resolve\"]",
            json!(url)
        );
        // Otherwise containerd appends /v2 to a path that does not end with it.
        let mut segments = path.split('/').filter(|part| !part.is_empty());
        if segments.next_back() != Some("v2") && segments.any(|part| part == "v2") {
            text.push_str("override_path = true\n");
        }
        text.push_str(&tls_settings(directory, files, host));
    }
    text
}

/// Names the files that containerd would use for a host without a hosts.toml: `*.crt`, and `*.cert` with `*.key`.
fn tls_settings(directory: &Path, files: &Files, host: &str) -> String {
    let absolute = |path: &str| directory.join(path).to_string_lossy().into_owned();
    let other_spelling = host
        .rsplit_once(':')
        .map(|(name, port)| format!("{name}_{port}_"));
    let (mut cas, mut clients) = (Vec::new(), Vec::new());
    for path in files.keys() {
        let (parent, _) = path.rsplit_once('/').unwrap_or_default();
        if parent != host && Some(parent) != other_spelling.as_deref() {
            continue;
        }
        match path.rsplit_once('.') {
            Some((_, "crt")) => cas.push(absolute(path)),
            Some((stem, "cert")) => {
                let key = Some(format!("{stem}.key")).filter(|key| files.contains_key(key));
                clients.push([absolute(path), absolute(key.as_ref().unwrap_or(path))]);
            }
            _ => {}
        }
    }
    let mut text = String::new();
    if !cas.is_empty() {
        let _ = writeln!(text, "ca = {}", json!(cas));
    }
    if !clients.is_empty() {
        let _ = writeln!(text, "client = {}", json!(clients));
    }
    text
}

/// The tables of containerd's configuration with the logins.
///
/// containerd uses such a login only when its host asks for one, directly or through the token service that it names. A header in
/// hosts.toml would not work with a token service.
pub(crate) fn logins(desired: &Desired) -> String {
    let mut by_host = BTreeMap::new();
    for (name, registry) in desired.pulls.iter().flat_map(|pulls| &pulls.registries) {
        let host = match name.as_str() {
            "docker.io" => "registry-1.docker.io",
            other => other,
        };
        by_host.extend(registry.login.as_ref().map(|login| (host, login)));
    }
    let mut text = String::new();
    for (host, (username, password)) in by_host {
        let _ = writeln!(
            text,
            "[{CRI}.registry.configs.{}.auth]\nusername = {}\npassword = {}",
            json!(host),
            json!(username),
            json!(password)
        );
    }
    text
}

#[cfg(test)]
mod tests;
