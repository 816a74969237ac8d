//! `khactl init`.

use std::path::Path;

use khactl_model::command::INIT_ON_RECORD;
use khactl_proto::v1::InitRequest;

use crate::cli::InitArgs;
use crate::commands::{backup, input, operation, spec_file};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

pub(super) async fn run(agent: &Agent, args: &InitArgs, output: Output) -> Result<(), Failure> {
    let (spec_yaml, file) = spec_file::read(&args.file)?;
    let absolute = |path: Option<&Path>| path.map_or(Ok(String::new()), input::absolute);
    let request = InitRequest {
        spec_yaml,
        file,
        kubeadm_directory: absolute(args.from_kubeadm.as_deref())?,
        etcd_snapshot: absolute(args.etcd_snapshot.as_deref())?,
    };
    let mut client = agent.connect().await?;
    if args.from_kubeadm.is_some() {
        backup::require_support(agent, "import a kubeadm cluster").await?;
    }
    let answer = client.init(request);
    let last = args.no_wait.then_some(INIT_ON_RECORD);
    operation::follow_until(last, "init", agent, answer, args.timeout, output).await
}
