//! The S3 target against MinIO.

use std::sync::Arc;
use std::time::Duration;

use khactl_backup::{Catalog, S3, S3Credentials, S3Options, Supervised, Target};
use tokio::time::timeout;

use crate::directory::{check_contract, get};
use crate::minio::{Minio, free_address, options};
use crate::relay::{Fault, Relay};
use crate::support::{CLUSTER, code, full, message, noise, put};

const MIB: usize = 1 << 20;
const ALWAYS: usize = usize::MAX;

fn path() -> String {
    full(0, 1, 1).path(CLUSTER)
}

fn edited(minio: &Minio, edit: impl FnOnce(&mut S3Options)) -> S3 {
    let mut options = minio.options();
    edit(&mut options);
    S3::new(&options).unwrap()
}

async fn relayed(minio: &Minio, fault: Fault, faulty: usize, stall_ms: u64) -> (Relay, S3) {
    let relay = Relay::start(minio.address, fault, faulty).await;
    let options = options(format!("http://{}", relay.address));
    let target = S3::with_stall_timeout(&options, Duration::from_millis(stall_ms));
    (relay, target.unwrap())
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_s3_meets_the_contract() {
    let minio = Minio::start(false);
    let own = edited(&minio, |options| options.url += "c2");
    check_contract(&edited(&minio, |_| ()), &own).await;

    let virtual_hosted = edited(&minio, |options| {
        options.url = "s3://backups".to_owned();
        options.endpoint = Some(format!("http://localhost:{}", minio.address.port()));
        options.virtual_hosted = true;
    });
    put(&virtual_hosted, &path(), b"top").await.unwrap();
    assert_eq!(virtual_hosted.clusters().await.unwrap(), [CLUSTER]);
    let path_style = edited(&minio, |options| options.url = "s3://backups/".to_owned());
    assert_eq!(path_style.read(&path()).await.unwrap(), b"top");
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_refusals_are_one_line_without_secrets() {
    let minio = Minio::start(false);
    let wrong = "aws_access_key_id=khactl-test\naws_secret_access_key=wrong-secret";
    let wrong = edited(&minio, |o| {
        o.credentials = S3Credentials::parse(wrong).unwrap();
    });
    let missing = edited(&minio, |o| o.url = "s3://absent".to_owned());
    let limited = edited(&minio, |o| {
        o.credentials = minio.credentials_without_delete();
    });
    put(&limited, &path(), b"kept").await.unwrap();
    for (text, cause) in [
        (message(wrong.clusters().await), "SignatureDoesNotMatch"),
        (
            message(put(&wrong, &path(), b"").await),
            "SignatureDoesNotMatch",
        ),
        (
            message(Catalog::read(&missing, CLUSTER).await),
            "NoSuchBucket",
        ),
        (message(missing.delete(&[path()]).await), "NoSuchBucket"),
        (message(limited.delete(&[path()]).await), "AccessDenied"),
    ] {
        assert!(text.contains(cause) && text.contains("s3://"), "{text}");
        assert!(text.len() < 300 && !text.contains(['\n', '<']), "{text}");
        assert!(!text.contains("wrong-secret"), "{text}");
    }
    assert_eq!(limited.read(&path()).await.unwrap(), b"kept");
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_a_private_ca_must_be_configured() {
    let minio = Minio::start(true);
    let text = message(edited(&minio, |_| ()).clusters().await);
    assert!(text.contains("certificate"), "{text}");
    let trusting = edited(&minio, |o| o.ca_pem = Some(minio.file("ca.crt")));
    put(&trusting, &path(), b"tls").await.unwrap();
    assert_eq!(trusting.read(&path()).await.unwrap(), b"tls");
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_multipart_transfers_survive_broken_connections() {
    let (minio, bytes) = (Minio::start(false), noise(17 * MIB));
    let (_relay, broken) = relayed(&minio, Fault::BreakAfter(MIB), ALWAYS, 30_000).await;
    assert!(message(put(&broken, &path(), &bytes).await).contains("cannot write"));
    assert_eq!(minio.unfinished_uploads(), 0);
    assert_eq!(Catalog::read(&broken, CLUSTER).await.unwrap().fulls, []);

    let (relay, flaky) = relayed(&minio, Fault::BreakAfter(MIB), 3, 30_000).await;
    put(&flaky, &path(), &bytes).await.unwrap();
    assert!(relay.connections() > 3);
    // Each connection delivers at most 1 MiB, so this needs more resumptions than a request has retries.
    assert!(get(&broken, &path()).await.unwrap() == bytes);
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_stalls_time_out_and_slow_transfers_do_not() {
    let (minio, bytes) = (Minio::start(false), noise(3 * MIB));
    let (path, direct) = (path(), edited(&minio, |_| ()));
    put(&direct, &path, &bytes).await.unwrap();
    // 3 MiB take more than 3 s in each direction, against a stall timeout of 2 s.
    let throttle = Fault::Throttle(Duration::from_millis(35));
    let (slow_relay, slow) = relayed(&minio, throttle, ALWAYS, 2000).await;
    let (once_relay, once) = relayed(&minio, Fault::StallAfter(MIB), 1, 2000).await;
    let (_relay, stalled) = relayed(&minio, Fault::StallAfter(0), ALWAYS, 200).await;
    let other = full(1, 1, 1).path(CLUSTER);
    let (upload, download, resumed, listing, stalled_upload) = tokio::join!(
        put(&slow, &other, &bytes),
        get(&slow, &path),
        get(&once, &path),
        stalled.clusters(),
        put(&stalled, &other, &bytes),
    );
    upload.unwrap();
    assert!(download.unwrap() == bytes && resumed.unwrap() == bytes);
    assert_eq!((slow_relay.connections(), once_relay.connections()), (2, 2));
    assert!(message(listing).contains("stalled"));
    assert!(stalled_upload.is_err());
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_a_bucket_with_object_lock_is_written_and_pruned() {
    let minio = Minio::start(false);
    minio.create_locked_bucket();
    let locked = edited(&minio, |options| options.url = "s3://locked".to_owned());
    for bytes in [noise(100), noise(9 * MIB)] {
        put(&locked, &path(), &bytes).await.unwrap();
        assert!(get(&locked, &path()).await.unwrap() == bytes);
        locked.delete(&[path()]).await.unwrap();
        assert_eq!(Catalog::read(&locked, CLUSTER).await.unwrap().fulls, []);
    }
}

#[tokio::test]
#[ignore = "downloads MinIO; `make test` runs it"]
async fn conda_supervision_cancels_a_hung_upload_and_not_a_slow_one() {
    let (minio, bytes) = (Minio::start(false), noise(3 * MIB));
    let upload = async |fault| {
        let (_relay, inner) = relayed(&minio, fault, ALWAYS, 600_000).await;
        let target = Supervised {
            inner: Arc::new(inner),
            location: "s3://backups".to_owned(),
            cluster_id: CLUSTER.to_owned(),
            limit: Duration::from_secs(2),
        };
        code(put(&target, &path(), &bytes).await)
    };
    let slow = upload(Fault::Throttle(Duration::from_millis(35)));
    let outcomes = tokio::join!(slow, upload(Fault::StallAfter(0)));
    assert_eq!(outcomes, ("accepted", "KHA2552"));
}

#[tokio::test]
async fn a_dead_endpoint_fails_within_seconds() {
    let target = S3::new(&options(format!("http://{}", free_address()))).unwrap();
    let result = timeout(Duration::from_secs(10), target.clusters()).await;
    let text = message(result.unwrap());
    assert!(text.contains("Connection refused"), "{text}");
}
