//! `khactl vip transfer`, `khactl leader transfer` and `khactl etcd move-leader`.

use std::time::Duration;

use khactl_errors::codes;
use khactl_proto::v1::{TransferRequest, TransferResponse};
use serde::Serialize;
use tonic::{Response, Status};

use super::backends;
use crate::cli::{LeaderCommand, TransferArgs, VipCommand};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;
use crate::refusal::failure;

#[derive(Serialize)]
struct Transferred {
    moved: bool,
    from: String,
    to: String,
}

/// The messages for one kind of transfer.
struct Messages {
    context: &'static str,
    moved: &'static str,
    unchanged: &'static str,
    /// How to see the result after a timeout.
    check: &'static str,
}

const VIP: Messages = Messages {
    context: "transfer the VIP",
    moved: "the VIP moved",
    unchanged: "already holds the VIP",
    check: "`khactl status` shows the current VIP holder",
};

const LEADER: Messages = Messages {
    context: "transfer leadership",
    moved: "leadership moved",
    unchanged: "is already the leader",
    check: "`khactl status` shows the current leader",
};

const ETCD_LEADER: Messages = Messages {
    context: "move etcd's leadership",
    moved: "etcd's leadership moved",
    unchanged: "is already etcd's leader",
    check: "`khactl etcd status` shows the current leader",
};

pub(super) async fn vip(
    agent: &Agent,
    command: &VipCommand,
    output: Output,
) -> Result<(), Failure> {
    let args = match command {
        VipCommand::Transfer(args) => args,
        VipCommand::Backends => return backends::run(agent, output).await,
    };
    let mut client = agent.connect().await?;
    let call = client.transfer_vip(request(args));
    wait(agent, &VIP, args, call, output).await
}

pub(super) async fn leader(
    agent: &Agent,
    command: &LeaderCommand,
    output: Output,
) -> Result<(), Failure> {
    let LeaderCommand::Transfer(args) = command;
    let mut client = agent.connect().await?;
    let call = client.transfer_leader(request(args));
    wait(agent, &LEADER, args, call, output).await
}

pub(super) async fn etcd_leader(
    agent: &Agent,
    args: &TransferArgs,
    output: Output,
) -> Result<(), Failure> {
    let mut client = agent.connect().await?;
    let call = client.move_etcd_leader(request(args));
    wait(agent, &ETCD_LEADER, args, call, output).await
}

fn request(args: &TransferArgs) -> TransferRequest {
    TransferRequest {
        host: args.host.clone(),
    }
}

async fn wait(
    agent: &Agent,
    messages: &Messages,
    args: &TransferArgs,
    call: impl Future<Output = Result<Response<TransferResponse>, Status>>,
    output: Output,
) -> Result<(), Failure> {
    let answer = tokio::time::timeout(args.timeout, call)
        .await
        .map_err(|_| timed_out(messages, args.timeout))?
        .map_err(|status| failure(agent, messages.context, &status))?
        .into_inner();
    let shown = Transferred {
        moved: answer.moved,
        from: answer.from,
        to: args.host.clone(),
    };
    output.show(&shown, || render(messages, &shown))
}

fn timed_out(messages: &Messages, waited: Duration) -> Failure {
    Failure::new(
        codes::TRANSFER_TIMED_OUT,
        messages.context,
        format!("no response within {} ms", waited.as_millis()),
        messages.check,
    )
    .timed_out()
}

fn render(messages: &Messages, shown: &Transferred) -> String {
    if shown.moved {
        format!("{} from {} to {}", messages.moved, shown.from, shown.to)
    } else {
        format!("{} {}: nothing to do", shown.to, messages.unchanged)
    }
}
