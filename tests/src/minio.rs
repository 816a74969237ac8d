//! MinIO in a lab's `client` host, as the S3 service of the backup tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use crate::backups::fetched;
use crate::cluster::Cluster;
use crate::{SOON, until};

const USER: &str = "khactl-test";
const PORT: u16 = 9000;

/// A running MinIO with the bucket `backups`. Dropping it kills the process and keeps the data.
#[derive(Debug)]
pub struct Minio<'a> {
    cluster: &'a Cluster,
    data: PathBuf,
    process: Child,
}

impl<'a> Minio<'a> {
    /// The secret access key.
    pub const SECRET: &'static str = "secret-access-key-of-the-test";

    /// Starts it with its data in `data`, and waits until it listens.
    #[track_caller]
    pub fn start(cluster: &'a Cluster, data: &Path) -> Self {
        fs::create_dir_all(data.join("backups")).expect("the bucket");
        let address = cluster.lab().client().address();
        let (binary, shown) = (fetched("scripts/fetch/tool", "minio"), data.display());
        let arguments = [
            "MINIO_UPDATE=off".to_owned(),
            "MINIO_BROWSER=off".to_owned(),
            format!("MINIO_ROOT_USER={USER}"),
            format!("MINIO_ROOT_PASSWORD={}", Self::SECRET),
            format!("{}/minio", binary.display()),
            "server".to_owned(),
            format!("--certs-dir={shown}.certs"),
            format!("--address={address}:{PORT}"),
            shown.to_string(),
        ];
        let process = cluster.start_logged("client", "minio", "env", &arguments);
        let connect = format!(": < /dev/tcp/{address}/{PORT}");
        until("MinIO listens", SOON, || {
            let connected = cluster.run("client", "bash", &["-c", &connect]);
            connected.is_ok().then_some(())
        });
        Self {
            cluster,
            data: data.to_owned(),
            process,
        }
    }

    /// Kills it, runs `meanwhile`, and starts it again with the same data.
    #[track_caller]
    #[must_use]
    pub fn outage(self, meanwhile: impl FnOnce()) -> Self {
        let (cluster, data) = (self.cluster, self.data.clone());
        drop(self);
        until("MinIO has exited", SOON, || {
            let left = cluster.lab().client().processes_named("minio");
            left.is_empty().then_some(())
        });
        meanwhile();
        Self::start(cluster, &data)
    }

    /// Its URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}:{PORT}", self.cluster.lab().client().address())
    }

    /// The text of a credentials file.
    pub fn credentials() -> String {
        let secret = Self::SECRET;
        format!("AWS_ACCESS_KEY_ID={USER}\nAWS_SECRET_ACCESS_KEY={secret}\n")
    }
}

impl Drop for Minio<'_> {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
