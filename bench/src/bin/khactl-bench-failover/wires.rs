//! Network faults between the holder and the other hosts. The client still reaches every host.

use khactl_lab::Cut;
use khactl_tests::Cluster;

use crate::fault::Fault;

/// Applies all cuts of a fault atomically. Does nothing for other kinds of faults.
pub(crate) fn cut(cluster: &Cluster, fault: Fault, holder: &str) -> anyhow::Result<()> {
    let mut cuts = Vec::new();
    for peer in cluster.names().iter().filter(|name| *name != holder) {
        if matches!(fault, Fault::CutOff | Fault::HearsNothing) {
            cuts.push(Cut::new(peer, holder));
        }
        if matches!(fault, Fault::CutOff | Fault::SaysNothing) {
            cuts.push(Cut::new(holder, peer));
        }
    }
    Ok(cluster.lab().cut_each(&cuts)?)
}
