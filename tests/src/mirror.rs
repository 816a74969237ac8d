//! A mirror of the release sites, by HTTP, with the bundle under test.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::{Running, SOON, built_bundle, bundle_versions, until};

/// Upstream's paths, for the bundle in the directory $1 with Kubernetes $2 and etcd $3.
const LAY_OUT: &str = r#"set -e
arch="$(dpkg --print-architecture)"
programs="release/$2/bin/linux/$arch"
release="etcd-io/etcd/releases/download/v$3"
top="etcd-v$3-linux-$arch"
mkdir -p "$programs" "$release"
for program in kube-apiserver kube-controller-manager kube-scheduler kubectl; do
  ln -s "$1/$program" "$programs/$program"
  sha256sum <"$1/$program" | cut -d' ' -f1 >"$programs/$program.sha256"
done
archive="$PWD/$release/$top.tar.gz"
(cd "$1" && tar --transform "s|^|$top/|" -cf - etcd*) | gzip -1 >"$archive"
cd "$release" && sha256sum "$top.tar.gz" >SHA256SUMS
"#;

/// A running mirror. Dropping it stops the server.
#[derive(Debug)]
pub struct Mirror {
    server: Child,
    directory: PathBuf,
    log: PathBuf,
    url: String,
}

impl Mirror {
    /// Serves from below `scratch` at a free port of `address`; `command` runs a binary where that address is. Returns when it
    /// listens.
    #[track_caller]
    pub fn serve(scratch: &Path, address: &str, command: impl Fn(&str) -> Command) -> Self {
        Self::serve_as(scratch, &bundle_versions().1, address, command)
    }

    /// The same, but offers the bundle's etcd as the release `etcd`: the machine decides which patch release the bundle has.
    #[track_caller]
    pub fn serve_as(
        scratch: &Path,
        etcd: &str,
        address: &str,
        command: impl Fn(&str) -> Command,
    ) -> Self {
        let directory = scratch.join("mirror");
        fs::create_dir_all(&directory).expect("a directory for the mirror");
        let (kubernetes, _) = bundle_versions();
        let mut lay_out = Command::new("sh");
        lay_out
            .args(["-c", LAY_OUT, "sh"])
            .arg(built_bundle())
            .args([kubernetes.as_str(), etcd])
            .current_dir(&directory);
        Running::start("laying the mirror out", lay_out)
            .wait(SOON)
            .ok();
        Self::listen(
            directory,
            scratch.join("mirror.log"),
            address,
            command("python3"),
        )
    }

    /// A second server for the same files, for example in another network namespace.
    #[must_use]
    #[track_caller]
    pub fn also_at(&self, address: &str, command: impl Fn(&str) -> Command) -> Self {
        let log = self.log.with_extension("second.log");
        Self::listen(self.directory.clone(), log, address, command("python3"))
    }

    #[track_caller]
    fn listen(directory: PathBuf, log: PathBuf, address: &str, mut python: Command) -> Self {
        let output = File::create(&log).expect("a log for the mirror");
        let server = python
            .args(["-u", "-m", "http.server", "--bind", address, "0"])
            .arg("--directory")
            .arg(&directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("the log"))
            .stderr(output)
            .spawn()
            .expect("the mirror starts");
        let mut mirror = Self {
            server,
            directory,
            log,
            url: String::new(),
        };
        mirror.url = until("the mirror listens", SOON, || {
            // Serving HTTP on ADDRESS port PORT (URL/) ...
            let log = fs::read_to_string(&mirror.log).ok()?;
            Some(log.split_once('(')?.1.split_once("/)")?.0.to_owned())
        });
        mirror
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether a path with this suffix was downloaded.
    pub fn served(&self, path: &str) -> bool {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let answered = format!("{path} HTTP/1.1\" 200");
        log.lines().any(|line| line.contains(&answered))
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
