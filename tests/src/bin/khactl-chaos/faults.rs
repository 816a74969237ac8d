//! Begins and ends one fault on a lab host.

use anyhow::Result;
use khactl_lab::{Cut, Impairment, LabHost};
use khactl_tests::Cluster;

use crate::disk::Disk;
use crate::schedule::{Fault, Part, Partition};

pub(crate) fn begin(cluster: &Cluster, index: usize, fault: Fault) -> Result<()> {
    let hosts = cluster.lab().hosts();
    let (host, disk) = (&hosts[index], Disk(&hosts[index]));
    match fault {
        Fault::PowerCut => host.kill()?,
        Fault::Pause => host.pause()?,
        Fault::Partition(partition) => cluster.lab().cut_each(&cuts(hosts, index, partition))?,
        Fault::Impaired {
            fault,
            one_peer,
            one_way,
        } => cluster.lab().impair(&Impairment {
            peer: one_peer.then(|| hosts[(index + 1) % hosts.len()].name().to_owned()),
            one_way,
            ..fault.on(host.name())
        })?,
        Fault::FullDisk => disk.fill()?,
        Fault::Corruption => cluster.corrupt_canary(host.name()),
        Fault::Damage { part, harm, file } => {
            // khad watches certificates. The rest is read at startup, so its damage would stay hidden until a later round.
            let live = part == Part::Certificates && file.is_some_and(|file| file % 2 == 0);
            if !live {
                host.kill()?;
                host.boot()?;
            }
            let harmed = disk.damage(part, harm, file)?;
            let when = if live {
                "while it runs"
            } else {
                "before it starts"
            };
            cluster.step(&format!("  {}: {harmed} is {harm:?} {when}", host.name()));
        }
        Fault::Rollback { older, .. } => {
            if !(older && disk.has_copy()) {
                disk.save_copy()?;
            }
            // The writer advances only etcd's log. This advances the agents' log.
            let other = hosts[(index + 1) % hosts.len()].name();
            cluster.khactl(other, &["token", "create"]);
        }
    }
    Ok(())
}

/// The caller starts khad.
pub(crate) fn end(cluster: &Cluster, index: usize, fault: Fault) -> Result<()> {
    let host = &cluster.lab().hosts()[index];
    let disk = Disk(host);
    match fault {
        Fault::PowerCut => host.boot()?,
        Fault::Pause => host.resume()?,
        Fault::Partition(_) | Fault::Impaired { .. } => cluster.lab().heal(host.name())?,
        Fault::FullDisk => disk.empty()?,
        Fault::Damage { .. } | Fault::Corruption => {}
        Fault::Rollback { part, .. } => {
            host.kill()?;
            host.boot()?;
            disk.roll_back(part)?;
        }
    }
    Ok(())
}

fn cuts(hosts: &[LabHost], index: usize, partition: Partition) -> Vec<Cut> {
    let victim = hosts[index].name();
    let peers = match partition {
        Partition::OnePeer => 1,
        _ => hosts.len() - 1,
    };
    let mut cuts = Vec::new();
    for peer in hosts.iter().cycle().skip(index + 1).take(peers) {
        if partition != Partition::Inbound {
            cuts.push(Cut::new(victim, peer.name()));
        }
        if partition != Partition::Outbound {
            cuts.push(Cut::new(peer.name(), victim));
        }
    }
    cuts
}
