//! Tests authentication on the Unix socket, which accepts only root.

use hyper_util::rt::TokioIo;
use khactl_net::{UnixSocket, caller};
use khactl_proto::v1::vip_client::VipClient;
use khactl_proto::v1::vip_server::{Vip, VipServer};
use khactl_proto::v1::{
    VipFeedRequest, VipFeedResponse, VipHandOverRequest, VipHandOverResponse, VipStatusRequest,
    VipStatusResponse,
};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};
use tower::service_fn;

struct TestService;

#[tonic::async_trait]
impl Vip for TestService {
    async fn feed(
        &self,
        request: Request<VipFeedRequest>,
    ) -> Result<Response<VipFeedResponse>, Status> {
        let caller = caller(&request);
        assert!(caller.local);
        let (name, _) = caller.identity.user().expect("a user");
        let address = caller.address;
        Ok(Response::new(VipFeedResponse {
            problems: vec![format!("{name} {address:?}")],
        }))
    }

    async fn status(
        &self,
        _: Request<VipStatusRequest>,
    ) -> Result<Response<VipStatusResponse>, Status> {
        Ok(Response::new(VipStatusResponse::default()))
    }

    async fn hand_over(
        &self,
        _: Request<VipHandOverRequest>,
    ) -> Result<Response<VipHandOverResponse>, Status> {
        Ok(Response::new(VipHandOverResponse::default()))
    }
}

#[tokio::test]
async fn root_is_admin_on_the_unix_socket_and_other_users_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("khad.sock");
    let socket = UnixSocket::bind(&path).unwrap();
    let mut tasks = JoinSet::new();
    tasks.spawn(socket.serve(
        Routes::new(VipServer::new(TestService)),
        std::future::pending::<()>(),
    ));

    let connect_to = path.clone();
    let channel = Endpoint::from_static("http://khad")
        .connect_with_connector(service_fn(move |_| {
            let path = connect_to.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        }))
        .await
        .unwrap();
    let answer = VipClient::new(channel)
        .feed(VipFeedRequest::default())
        .await
        .unwrap();
    assert_eq!(answer.into_inner().problems, ["root None"]);

    // The peer credential check rejects other users even if the file mode admits them.
    let open = |path: &std::path::Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    open(directory.path(), 0o755);
    open(&path, 0o666);
    let read = tokio::task::spawn_blocking(move || {
        // The UID change affects only this short-lived thread.
        std::thread::spawn(move || {
            let nobody = rustix::process::Uid::from_raw(65534);
            rustix::thread::set_thread_res_uid(nobody, nobody, nobody).unwrap();
            let mut stream = std::os::unix::net::UnixStream::connect(&path).unwrap();
            let mut read = Vec::new();
            let result = stream.read_to_end(&mut read);
            (result.is_ok(), read)
        })
        .join()
        .unwrap()
    })
    .await
    .unwrap();
    assert_eq!(read, (true, Vec::new()));
}
