//! Uploads to services that require checksums, and to services that reject them.

use std::sync::{Arc, Mutex};

use khactl_backup::S3;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::minio::options;
use crate::support::{CLUSTER, full, message, put};

/// The HTTP statuses for an upload with a checksum and without one, and whether each upload so far had one.
type Rules = Arc<Mutex<([u16; 2], Vec<bool>)>>;

async fn answer(stream: TcpStream, rules: &Rules) {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    stream.read_exact(&mut [0; 4]).await.unwrap();
    let has_checksum = head.contains("\nx-amz-checksum-sha256: ");
    let status = {
        let (statuses, seen) = &mut *rules.lock().unwrap();
        seen.push(has_checksum);
        statuses[usize::from(!has_checksum)]
    };
    let response =
        format!("HTTP/1.1 {status} X\r\netag: x\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn checksums_are_sent_unless_the_service_rejects_them() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (rules, mut server) = (Rules::default(), JoinSet::new());
    let shared = Arc::clone(&rules);
    server.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            answer(stream, &shared).await;
        }
    });
    let (target, path) = (
        S3::new(&options(endpoint)).unwrap(),
        full(0, 1, 1).path(CLUSTER),
    );
    let upload = async |statuses| {
        *rules.lock().unwrap() = (statuses, Vec::new());
        let result = put(&target, &path, b"data").await;
        let mut seen = rules.lock().unwrap().1.clone();
        seen.dedup();
        (result, seen)
    };
    for (statuses, expected) in [
        ([200, 400], &[true][..]),
        ([400, 200], &[true, false]),
        ([400, 200], &[false]),
        // Object Lock is turned on later.
        ([200, 400], &[false, true]),
        ([501, 200], &[true, false]),
        ([200, 400], &[false, true]),
        ([403, 200], &[true, false]),
    ] {
        let (result, seen) = upload(statuses).await;
        assert_eq!((result.is_ok(), &*seen), (true, expected), "{statuses:?}");
    }
    let text = message(upload([400, 403]).await.0);
    assert!(text.contains("400") && text.contains("403"), "{text}");
    assert_eq!(upload([200, 503]).await.1, [false], "an outage");
}
