//! `khactl remove`.

use khactl_proto::v1::RemoveHostRequest;

use crate::cli::RemoveArgs;
use crate::commands::confirmation::confirm_final;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let host = &args.host;
    if !args.yes {
        let mut what =
            format!("{host} will be permanently removed, and can only rejoin as a new host");
        if args.powered_off {
            what += ". If it is still running, two copies of a Pod can write to one volume";
        }
        confirm_final(agent, &format!("remove {host}"), &what, host).await?;
    }
    let mut client = agent.connect().await?;
    let answer = client.remove(RemoveHostRequest {
        host: args.host.clone(),
        force: args.force,
        powered_off: args.powered_off,
    });
    operation::follow("remove", agent, answer, args.timeout, output).await
}
