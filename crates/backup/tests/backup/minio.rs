//! A MinIO server on loopback, with one bucket.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use khactl_backup::{S3Credentials, S3Options};

use crate::support::{run, tool};

const USER: &str = "khactl-test";
const PASSWORD: &str = "khactl-test-password";

pub(crate) struct Minio {
    pub(crate) address: SocketAddr,
    endpoint: String,
    process: Child,
    directory: tempfile::TempDir,
}

/// The root user's options for the bucket.
pub(crate) fn options(endpoint: String) -> S3Options {
    S3Options {
        url: "s3://backups/site a/k8s/".to_owned(),
        endpoint: Some(endpoint),
        region: None,
        virtual_hosted: false,
        ca_pem: None,
        credentials: S3Credentials::Keys {
            access_key_id: USER.to_owned(),
            secret_access_key: PASSWORD.to_owned().into(),
            session_token: None,
        },
    }
}

pub(crate) fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap()
}

impl Minio {
    pub(crate) fn start(tls: bool) -> Self {
        let (directory, address) = (tempfile::tempdir().unwrap(), free_address());
        if tls {
            let script = "set -e; mkdir certs
                new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
                $new -subj /CN=ca -keyout ca.key -out ca.crt
                $new -subj /CN=minio -CA ca.crt -CAkey ca.key -keyout certs/private.key -out certs/public.crt \
                  -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
            run(Command::new("sh")
                .args(["-c", script])
                .current_dir(&directory));
        }
        let log = fs::File::create(directory.path().join("log")).unwrap();
        let process = Command::new(tool("minio").join("minio"))
            .args(["server", "data", "--quiet", "--certs-dir", "certs"])
            .args(["--address", &address.to_string()])
            .current_dir(&directory)
            .env_clear()
            .env("HOME", directory.path())
            .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
            .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
            .envs([("MINIO_DOMAIN", "localhost"), ("MINIO_CI_CD", "on")])
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let minio = Self {
            address,
            endpoint: format!("{}://{address}", if tls { "https" } else { "http" }),
            process,
            directory,
        };
        for _ in 0..600 {
            let created = minio.curl("s3", "/backups").arg("-XPUT").output();
            if created.unwrap().status.success() {
                return minio;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!("MinIO did not start: {}", minio.file("log"));
    }

    pub(crate) fn options(&self) -> S3Options {
        options(self.endpoint.clone())
    }

    pub(crate) fn file(&self, name: &str) -> String {
        fs::read_to_string(self.directory.path().join(name)).unwrap()
    }

    /// Creates the bucket `locked`, which retains every object for a day.
    pub(crate) fn create_locked_bucket(&self) {
        let enable = ["-XPUT", "-H", "x-amz-bucket-object-lock-enabled: true"];
        run(self.curl("s3", "/locked").args(enable));
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
            <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        let mut configure = self.curl("s3", "/locked?object-lock=");
        configure.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        run(configure.args(["-XPUT", "-d", rule]));
    }

    pub(crate) fn unfinished_uploads(&self) -> usize {
        let listing = run(&mut self.curl("s3", "/backups?uploads="));
        listing.matches("<Upload>").count()
    }

    /// Temporary credentials that may do everything except delete.
    pub(crate) fn credentials_without_delete(&self) -> S3Credentials {
        let policy = r#"Policy={"Version":"2012-10-17","Statement":[{"Effect":"Allow",
            "Action":["s3:ListBucket","s3:GetObject","s3:PutObject"],"Resource":["arn:aws:s3:::*"]}]}"#;
        let mut curl = self.curl("sts", "/");
        curl.args(["-d", "Action=AssumeRole&Version=2011-06-15"]);
        let answer = run(curl.args(["--data-urlencode", policy]));
        let element = |name: &str| {
            let (_, rest) = answer.split_once(&format!("<{name}>")).unwrap();
            rest.split_once('<').unwrap().0.to_owned()
        };
        S3Credentials::Keys {
            access_key_id: element("AccessKeyId"),
            secret_access_key: element("SecretAccessKey").into(),
            session_token: Some(element("SessionToken").into()),
        }
    }

    fn curl(&self, service: &str, path: &str) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", "*"])
            .args(["--aws-sigv4", &format!("aws:amz:us-east-1:{service}")])
            .args(["--user", &format!("{USER}:{PASSWORD}")])
            .arg(format!("{}{path}", self.endpoint))
            .current_dir(&self.directory);
        if self.endpoint.starts_with("https") {
            curl.args(["--cacert", "ca.crt"]);
        }
        curl
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
