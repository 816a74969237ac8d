//! Single actions on a lab's hosts.

use std::process::ExitCode;

use khactl::cli::{LabCutArgs, LabExecArgs, LabHostArgs, LabImpairArgs, LabName as LabNameArgs};
use khactl::failure::{self, Failure};
use khactl::output::{Output, line, table};
use khactl_errors::{chain, codes};
use khactl_lab::{CLIENT, Fault, Impairment, Lab, LabName, LabStatus};

use crate::cluster::KUBECONFIG;
use crate::failed;

pub(crate) fn status(lab: &LabNameArgs, output: Output) -> Result<(), Failure> {
    let context = failed("show the lab");
    let status = Lab::open(&lab.name)
        .and_then(|lab| lab.status())
        .map_err(context)?;
    output.show(&status, || render(&status))
}

fn render(status: &LabStatus) -> String {
    let rows = status.hosts.iter().map(|host| {
        vec![
            host.name.clone(),
            host.address.to_string(),
            format!("{:?}", host.power).to_lowercase(),
            host.processes.join(" "),
        ]
    });
    let hosts = table(&["HOST", "ADDRESS", "POWER", "PROCESSES"], rows);
    let cuts = status
        .cuts
        .iter()
        .map(|cut| format!("cut: {} does not reach {}", cut.from, cut.to));
    let impairments = status
        .impairments
        .iter()
        .map(|found| format!("impaired: {found}"));
    let lines: Vec<_> = [hosts].into_iter().chain(cuts).chain(impairments).collect();
    lines.join("\n")
}

pub(crate) fn act(
    args: &LabHostArgs,
    verb: &str,
    action: impl FnOnce(&Lab, &str) -> khactl_lab::Result<()>,
) -> Result<(), Failure> {
    let context = failed(verb);
    let lab = Lab::open(&args.lab.name).map_err(&context)?;
    action(&lab, &args.host).map_err(&context)
}

pub(crate) fn cut(args: &LabCutArgs) -> Result<(), Failure> {
    let context = failed("cut");
    let lab = Lab::open(&args.lab.name).map_err(&context)?;
    match &args.from {
        None => lab.cut(&args.host),
        Some(other) if args.one_way => lab.cut_one_way(&args.host, other),
        Some(other) => lab.cut_pair(&args.host, other),
    }
    .map_err(&context)
}

pub(crate) fn impair(args: &LabImpairArgs) -> Result<(), Failure> {
    let chosen = &args.fault;
    let faults = [
        chosen.mtu.map(Fault::Mtu),
        chosen.loss.map(Fault::Loss),
        chosen.delay.map(Fault::Delay),
        chosen.block_port.map(Fault::BlockedPort),
        chosen.lose_gateway.then_some(Fault::LostGateway),
        chosen.slow_disk.then_some(Fault::SlowDisk),
        chosen.stuck_disk.then_some(Fault::StuckDisk),
        chosen.slow_cpu.then_some(Fault::SlowCpu),
        chosen.slow_api_server.then_some(Fault::SlowApiServer),
    ];
    let Some(fault) = faults.into_iter().flatten().next() else {
        return Err(failure::usage("no fault is given"));
    };
    let impairment = Impairment {
        host: args.host.clone(),
        fault,
        peer: args.from.clone(),
        one_way: args.one_way,
    };
    Lab::open(&args.lab.name)
        .and_then(|lab| lab.impair(&impairment))
        .map_err(failed("impair"))
}

pub(crate) fn down(lab: &LabNameArgs) -> Result<(), Failure> {
    let name = LabName::new(lab.name.as_str()).map_err(failed("take the lab down"))?;
    Lab::take_down(&name).map_err(failed("take the lab down"))?;
    line(&format!("the lab {name} is down"))
}

/// Passes on the command's exit code.
pub(crate) fn exec(args: &LabExecArgs) -> Result<ExitCode, Failure> {
    let context = failed("run a command in the lab");
    let lab = Lab::open(&args.lab.name).map_err(&context)?;
    let Some((binary, arguments)) = args.command.split_first() else {
        return Err(failure::usage("there is no command after --"));
    };
    let mut command = lab
        .exec(&args.host, &binary.to_string_lossy())
        .map_err(&context)?;
    if args.host == CLIENT {
        command.env("KUBECONFIG", KUBECONFIG);
    }
    let exit_status = command.args(arguments).status().map_err(|error| {
        Failure::new(
            codes::LAB_ACTION_FAILED,
            "run a command in the lab",
            chain(&error),
            "check that nsenter and setpriv (util-linux) are installed",
        )
    })?;
    // A process killed by a signal has no exit code, so report 1.
    let code = exit_status.code().and_then(|code| u8::try_from(code).ok());
    Ok(ExitCode::from(code.unwrap_or(1)))
}
