//! The configuration of crictl. An operator's own file is neither replaced nor removed.

use std::path::PathBuf;

use crate::config::Config;
use crate::tool;

const PATH: &str = "etc/crictl.yaml";

fn text(config: &Config) -> String {
    let socket = config.runtime("containerd.sock");
    format!(
        "# Written by khanode.\nruntime-endpoint: unix://{}\n",
        socket.display()
    )
}

/// The absolute path and the contents, if the file is missing.
pub(crate) fn missing_file(config: &Config) -> Option<(String, String)> {
    let path = config.host(PATH);
    tool::is_missing(&path).then(|| (path.display().to_string(), text(config)))
}

pub(crate) fn written_file(config: &Config) -> Option<PathBuf> {
    Some(config.host(PATH)).filter(|path| tool::text(path) == text(config))
}
