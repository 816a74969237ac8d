//! `khactl lab probe`: a fresh TCP connection every few milliseconds.

use std::time::Duration;

use khactl::cli::LabProbeArgs;
use khactl::failure::Failure;
use khactl::output::line;
use khactl::shared::outage::probe::Probe;
use khactl_lab::measure::Sample;

use crate::until_closed::until_closed;

/// Longer than any healthy connect on a switch.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Allows for a balancer that has to try a second backend.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: &LabProbeArgs) -> Result<(), Failure> {
    let probe = Probe {
        target: args.target,
        every: Duration::from_millis(args.every_ms),
        timeout: if args.http { HTTP_TIMEOUT } else { TIMEOUT },
        http: args.http,
    };
    probe
        .run(until_closed(), |sample| line(&json(&sample)))
        .await
}

/// A sample as the one line that readers of a measurement expect.
pub(crate) fn json(sample: &Sample) -> String {
    // Numbers, flags and strings always have a JSON form.
    serde_json::to_string(sample).unwrap_or_default()
}
