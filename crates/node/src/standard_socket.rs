//! containerd's socket at its standard path, where the kubelet's cAdvisor and other tools expect it.
//!
//! It is a hard link, because a symbolic one leads nowhere in a Pod that mounts only `/run/containerd`. Each start of containerd needs a
//! new link. A second link in khanode's own directory shows that an outdated one is not the socket of another containerd.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use crate::config::Config;
use crate::error::{Context, Result};
use crate::tool;

const SOCKET: &str = "containerd.sock";
const RECORD: &str = "containerd.sock.linked";

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|found| Some(found) == identity(other))
}

pub(crate) fn is_own(config: &Config) -> bool {
    let standard = config.standard_socket();
    is_same(&standard, &config.runtime(RECORD))
        || standard
            .read_link()
            .is_ok_and(|target| target == config.runtime(SOCKET))
}

/// Whether [`link`] has something to do.
pub(crate) fn is_due(config: &Config) -> bool {
    let standard = config.standard_socket();
    tool::is_missing(&standard) || (is_own(config) && !is_same(&standard, &config.runtime(SOCKET)))
}

pub(crate) fn link(config: &Config) -> Result<()> {
    let action = "link containerd's standard socket";
    let (standard, socket, record) = (
        config.standard_socket(),
        config.runtime(SOCKET),
        config.runtime(RECORD),
    );
    fs::create_dir_all(config.host("run/containerd")).context(action)?;
    if is_own(config) {
        fs::remove_file(&standard).context(action)?;
    }
    if !tool::is_missing(&record) {
        fs::remove_file(&record).context(action)?;
    }
    fs::hard_link(&socket, &record).context(action)?;
    // The two directories may be on different file systems.
    fs::hard_link(&record, &standard)
        .or_else(|_| symlink(&socket, &standard))
        .context(action)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    #[test]
    fn the_link_follows_a_restart_and_never_replaces_another_socket() {
        let root = tempfile::tempdir().unwrap();
        let config = Config::below(root.path());
        fs::create_dir_all(config.runtime("")).unwrap();
        for _ in 0..2 {
            let _containerd = UnixListener::bind(config.runtime(SOCKET)).unwrap();
            assert!(is_due(&config));
            link(&config).unwrap();
            assert!(!is_due(&config) && !config.standard_socket().is_symlink());
            UnixStream::connect(config.standard_socket()).unwrap();
            fs::remove_file(config.runtime(SOCKET)).unwrap();
        }
        assert!(is_own(&config));
        fs::remove_file(config.standard_socket()).unwrap();
        let _other = UnixListener::bind(config.standard_socket()).unwrap();
        assert!(!is_own(&config) && !is_due(&config));
    }
}
