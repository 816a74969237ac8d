//! `khactl recover`.

use std::io::{self, IsTerminal};

use khactl_proto::v1::RecoverRequest;

use crate::cli::RecoverArgs;
use crate::commands::confirmation::confirm_final;
use crate::commands::operation;
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &RecoverArgs, output: Output) -> Result<(), Failure> {
    if !args.yes {
        let check = async {
            let mut client = agent.maintenance().await?;
            let answer = client.check_recovery(RecoverRequest {});
            operation::follow("recover", agent, answer, args.timeout, output).await
        };
        // A script without `--yes` always gets the same code.
        if let Err(failure) = check.await
            && io::stdin().is_terminal()
        {
            return Err(failure);
        }
        let what = "All other hosts will be removed: they must be powered off, and can only rejoin as new hosts. \
                    Changes that were not replicated to this host will be lost";
        confirm_final(agent, "recover the cluster on this host", what, "recover").await?;
    }
    let mut client = agent.connect().await?;
    let answer = client.recover(RecoverRequest {});
    operation::follow("recover", agent, answer, args.timeout, output).await
}
