//! Tests the client over TLS, against a server whose answers are given byte for byte.

use khactl_pki::Kubeconfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

/// The number of each request's connection, and the request.
type Requests = Arc<Mutex<Vec<(usize, String)>>>;

/// At the end of an answer, this makes the server close the connection.
const CLOSE: &str = "<close>";

fn answer(status: u16, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}")
}

fn chunked(chunks: &[&str]) -> String {
    let chunks = chunks
        .iter()
        .map(|it| format!("{:x}\r\n{it}\r\n", it.len()));
    let body = chunks.collect::<Vec<_>>().concat();
    format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{body}")
}

/// A listener, its certificate for `name`, and a kubeconfig that trusts the certificate.
async fn listen(name: &str) -> (TcpListener, TlsAcceptor, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key);
    let kubeconfig = Kubeconfig {
        cluster: "test",
        server: &format!("https://{}", listener.local_addr().unwrap()),
        ca_pem: &own.cert.pem(),
        user: "test",
        certificate_pem: &own.cert.pem(),
        key_pem: &own.signing_key.serialize_pem(),
    };
    let yaml = kubeconfig.render().to_string();
    (listener, Arc::new(config.unwrap()).into(), yaml)
}

/// Sends the answers in order, on one connection at a time.
#[expect(
    clippy::disallowed_methods,
    reason = "the server ends with the test's runtime"
)]
async fn start(answers: Vec<String>) -> (Api, Requests) {
    let (listener, acceptor, kubeconfig) = listen("127.0.0.1").await;
    let requests = Requests::default();
    let (log, mut answers) = (Arc::clone(&requests), answers.into_iter());
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = BufReader::new(acceptor.accept(stream).await.unwrap());
            let mut request = String::new();
            while stream.read_line(&mut request).await.is_ok_and(|n| n > 0) {
                if !request.ends_with("\r\n\r\n") {
                    continue;
                }
                let length = (request.lines())
                    .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let mut body = (&mut stream).take(length.unwrap_or(0));
                body.read_to_string(&mut request).await.unwrap();
                log.lock()
                    .unwrap()
                    .push((number, std::mem::take(&mut request)));
                let answer = answers.next().unwrap();
                let bytes = answer.trim_end_matches(CLOSE).as_bytes();
                stream.write_all(bytes).await.unwrap();
                stream.flush().await.unwrap();
                if answer.ends_with(CLOSE) {
                    break;
                }
            }
        }
    });
    (Api::from_kubeconfig(&kubeconfig).unwrap(), requests)
}

fn connections(requests: &Requests) -> Vec<usize> {
    requests.lock().unwrap().iter().map(|it| it.0).collect()
}

#[tokio::test]
async fn a_request_is_sent_as_it_was_given() {
    let (api, requests) = start(vec![answer(200, "{}")]).await;
    // A client that resolved the dots would change another object.
    api.merge("/api/v1/nodes/..?a=%2F", &json!({"a": 1}))
        .await
        .unwrap();
    let request = requests.lock().unwrap().remove(0).1;
    for part in [
        "PATCH /api/v1/nodes/..?a=%2F HTTP/1.1\r\n",
        "\nhost: 127.0.0.1:",
        "\ncontent-type: application/merge-patch+json\r\n",
        "\nuser-agent: khactl/",
        "\r\n\r\n{\"a\":1}",
    ] {
        assert!(request.contains(part), "{request}");
    }
}

#[tokio::test]
async fn a_connection_is_reused_until_it_fails_and_no_write_is_repeated() {
    let ok = || answer(200, "{}");
    let closing = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n<close>";
    let answers = [ok(), answer(429, ""), CLOSE.into(), closing.into(), ok()];
    let (api, requests) = start(answers.into()).await;
    api.try_write().await.unwrap();
    assert_eq!(api.try_write().await.unwrap_err().code(), Some(429));
    let lost = api.try_write().await;
    assert!(matches!(lost, Err(ApiError::Unreachable(_))), "{lost:?}");
    api.try_write().await.unwrap();
    api.try_write().await.unwrap();
    assert_eq!(connections(&requests), [0, 0, 0, 1, 2]);
}

#[tokio::test]
async fn a_cancelled_call_closes_its_connection() {
    let (api, requests) = start(vec![chunked(&["{"]), answer(200, "ok")]).await;
    drop(api.watch("/a").await.unwrap());
    assert_eq!(api.text("/b").await.unwrap(), "ok");
    assert_eq!(connections(&requests), [0, 1]);
}

#[tokio::test]
async fn an_error_has_the_message_of_a_status_or_the_plain_text() {
    let cause = json!({"reason": "R", "field": "spec", "message": "wrong"});
    let status = json!({"code": 422, "message": "invalid", "details": {"causes": [cause]}});
    let (api, _) = start(vec![
        answer(422, &status.to_string()),
        answer(500, "[-]etcd\n"),
    ])
    .await;
    let error = api.try_write().await.unwrap_err();
    assert_eq!(
        (error.code(), error.to_string()),
        (Some(422), "invalid".into())
    );
    let [
        Cause {
            reason,
            field,
            message,
        },
    ] = error.causes()
    else {
        panic!("{error:?}");
    };
    assert_eq!([reason, field, message], ["R", "spec", "wrong"]);
    assert_eq!(api.ready().await.unwrap_err().to_string(), "[-]etcd");
}

#[tokio::test]
async fn a_watch_is_split_into_lines_and_a_cut_one_fails() {
    let answers = [chunked(&["a", "b\nc\nd", ""]), chunked(&["e\nf"]) + CLOSE];
    let (api, requests) = start(answers.into()).await;
    let mut events = api.watch("/a").await.unwrap();
    for line in ["ab\n", "c\n", "d"] {
        assert_eq!(events.line().await.unwrap().unwrap(), line.as_bytes());
    }
    assert_eq!(events.line().await.unwrap(), None);
    let mut events = api.watch("/a").await.unwrap();
    assert_eq!(events.line().await.unwrap().unwrap(), b"e\n");
    assert!(events.line().await.is_err());
    assert_eq!(connections(&requests), [0, 0]);
}

#[tokio::test]
async fn exec_returns_the_upgraded_connection() {
    let head = "HTTP/1.1 101 X\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n";
    let (api, _) = start(vec![
        format!("{head}data"),
        answer(403, "{\"message\":\"no\"}"),
    ])
    .await;
    let exec = || crate::check::exec(&api, "/pod", "app", "true");
    let mut data = [0; 4];
    exec().await.unwrap().read_exact(&mut data).await.unwrap();
    assert_eq!(&data, b"data");
    assert_eq!(exec().await.err().unwrap().to_string(), "no");
}

#[tokio::test]
async fn a_large_answer_in_small_chunks_is_read_within_the_deadline() {
    let chunk = "x".repeat(1024);
    let mut chunks = vec![chunk.as_str(); 64 * 1024];
    chunks.push("");
    let (api, _) = start(vec![chunked(&chunks)]).await;
    assert_eq!(api.text("/a").await.unwrap().len(), 64 << 20);
}

#[tokio::test]
async fn a_server_with_another_name_is_refused() {
    let (listener, acceptor, kubeconfig) = listen("other.test").await;
    let api = Api::from_kubeconfig(&kubeconfig).unwrap();
    let accept = async { acceptor.accept(listener.accept().await.unwrap().0).await };
    let (outcome, _) = tokio::join!(api.ready(), accept);
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn the_connect_timeout_includes_the_handshake() {
    let (_silent, _, kubeconfig) = listen("127.0.0.1").await;
    let api = Api::with_connect_timeout(&kubeconfig, Some(Duration::from_millis(50))).unwrap();
    let expected = ApiError::Unreachable("deadline has elapsed".to_owned());
    assert_eq!(api.ready().await, Err(expected));
}
