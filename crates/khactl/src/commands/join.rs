//! `khactl join`.

use khactl_model::nodes::NODE_TOKEN_PREFIX;
use khactl_proto::v1::JoinClusterRequest;

use crate::cli::JoinArgs;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &JoinArgs, output: Output) -> Result<(), Failure> {
    let request = JoinClusterRequest {
        endpoint: args.member.clone(),
        token: args.token.clone(),
    };
    if args.token.trim_start().starts_with(NODE_TOKEN_PREFIX) {
        let (khanode, mut client) = agent.khanode().await?;
        return operation::follow("join", &khanode, client.join(request), args.timeout, output)
            .await;
    }
    let mut client = agent.connect().await?;
    let answer = client.join(request);
    operation::follow("join", agent, answer, args.timeout, output).await
}
