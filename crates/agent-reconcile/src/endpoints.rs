//! Runs the state machine that withdraws API servers from the `kubernetes` Service (`khactl_plan::failover::endpoints`).

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use futures::{StreamExt as _, stream};
use khactl_agent_pki::api_client::api_at;
use khactl_agent_state::etcd_client;
use khactl_agent_state::member::Member;
use khactl_errors::chain;
use khactl_host::etcd::{EtcdClient, KeyChange};
use khactl_plan::failover::endpoints::{Answer, Call, Effect, Input, Withdrawal, may_withdraw};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::machine::{self, within};
use super::silence;

/// The client that has last read the leases. The deletion that follows needs no second handshake.
type Reader = watch::Sender<Option<EtcdClient>>;

pub async fn run(member: Arc<Member>) {
    let vip = WatchStream::new(member.views.vip.subscribe());
    let silent = WatchStream::new(member.views.silent_hosts.subscribe());
    let applied = WatchStream::new(member.cluster.raft.applied());
    let facts = stream::select_all([
        vip.map(|view| Input::Khavip(view.fact.map(Box::new)))
            .boxed(),
        silent.map(Input::Silent).boxed(),
        applied.map(|_| Input::Applied).boxed(),
    ]);
    let (machine, reader) = (Mutex::new(Withdrawal::default()), Reader::default());
    let execute = |effect| execute(&member, &reader, effect);
    machine::run(&member, &machine, facts, execute).await;
}

async fn execute(
    member: &Member,
    reader: &Reader,
    Effect {
        server,
        limit_ms,
        call,
    }: Effect,
) -> Option<Input> {
    let address = server.ip();
    let answer = match call {
        Call::Connect => match within(limit_ms, TcpStream::connect(server)).await {
            Some(Ok(_)) => Answer::Accepted,
            Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Answer::Refused,
            _ => Answer::Unreachable,
        },
        Call::AskMembers(members) => {
            Answer::Contacts(silence::ask(&member.cluster, members, limit_ms).await)
        }
        Call::Report(permit) => {
            tracing::info!(%address, "the API server is withdrawn from the kubernetes Service");
            let host = permit.as_ref()?.subject().to_owned();
            member.acted(
                permit?,
                &host,
                "the API server was withdrawn from the kubernetes Service",
            );
            return None;
        }
        call => {
            let outcome = within(limit_ms, Box::pin(withdraw(member, reader, server, call))).await;
            outcome.unwrap_or_else(|| Err("timed out".to_owned())).unwrap_or_else(|error| {
                tracing::debug!(%address, error, "the API server is not withdrawn from the kubernetes Service yet");
                Answer::Failed
            })
        }
    };
    Some(Input::Answer(address, answer))
}

/// Makes a call to etcd or to the Kubernetes API.
async fn withdraw(
    member: &Member,
    reader: &Reader,
    server: SocketAddr,
    call: Call,
) -> Result<Answer, String> {
    let (cluster, address) = (&member.cluster, server.ip());
    let etcd = || {
        let context = "read the API servers' leases";
        etcd_client::own(cluster, context, etcd_client::TIMEOUT).map_err(|error| error.cause)
    };
    match call {
        Call::ReadLeases(prefix) => {
            let client = etcd()?;
            let keys = client.keys(&prefix).await.map_err(|error| chain(&error))?;
            reader.send_replace(Some(client));
            Ok(Answer::Leases(
                keys.iter().filter_map(|key| key.parse().ok()).collect(),
            ))
        }
        Call::DeleteLease(key, _permit) => {
            let deletion = KeyChange {
                revision: 0,
                key: key.into_bytes(),
                value: None,
                lease: 0,
            };
            let client = reader.send_replace(None).map_or_else(etcd, Ok)?;
            client
                .write(vec![deletion])
                .await
                .map_err(|error| chain(&error))?;
            Ok(Answer::Deleted)
        }
        Call::Unlist(through, conditions, permit) => {
            let api = api_at(cluster, through).map_err(|error| error.cause)?;
            let allowed = |listed: &[IpAddr]| may_withdraw(address, listed, &conditions);
            match khactl_kube::endpoints::withdraw(&api, address, allowed, &permit).await {
                Ok(true) => Ok(Answer::Unlisted),
                Ok(false) => Err("it is the last endpoint".to_owned()),
                Err(error) => Err(error.to_string()),
            }
        }
        Call::Connect | Call::AskMembers(_) | Call::Report(_) => Ok(Answer::Failed),
    }
}
