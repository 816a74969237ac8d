//! The BPF gate. It is exact, because each packet is checked against an absolute deadline.

use std::io;
use std::net::IpAddr;

use khactl_netlink::channel::Channel;
use khactl_sys::bpf::{LoadError, Program, Word, WordMap};
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::error::VipError;
use crate::gate::filter;
use crate::gate::frame::{from_vip, to_vip};
use crate::gate::program::{DROP, Direction, PASS, program, routed_program};
use crate::gate::tcx::{self, LABEL};

/// Far enough for a check that is over within microseconds.
const AHEAD_NS: u64 = 3_600_000_000_000;

/// The programs, which share one deadline.
#[derive(Debug)]
pub(crate) struct BpfGate {
    map: WordMap,
    /// `None` for a routed VIP.
    inwards: Option<Program>,
    outwards: Program,
}

impl BpfGate {
    /// Loads the programs with the gate closed and runs a self-test. Attaches nothing.
    pub(crate) fn load(vips: &[IpAddr], routed: bool) -> Result<Self, VipError> {
        lift_memory_limit();
        let map = WordMap::new(LABEL).map_err(|cause| LoadError {
            cause,
            verdict: String::new(),
        });
        let loaded = map.and_then(|map| {
            let raw = map.raw();
            let load = |direction| Program::load(LABEL, &program(direction, vips, raw));
            let (inwards, outwards) = if routed {
                (None, Program::load(LABEL, &routed_program(vips, raw))?)
            } else {
                (Some(load(Direction::In)?), load(Direction::Out)?)
            };
            Ok(Self {
                map,
                inwards,
                outwards,
            })
        });
        let gate = loaded.map_err(|LoadError { cause, verdict }| match cause.kind() {
            io::ErrorKind::PermissionDenied => VipError::BpfNotPermitted { cause },
            _ => VipError::BpfRefused { verdict, cause },
        })?;
        gate.self_test(vips)?;
        Ok(gate)
    }

    /// The deadline in this process's memory.
    pub(crate) fn word(&self) -> Result<Word, VipError> {
        self.map.word().map_err(|cause| VipError::BpfRefused {
            verdict: String::new(),
            cause,
        })
    }

    fn programs(&self) -> impl Iterator<Item = (Direction, &Program)> {
        let inwards = self.inwards.iter().map(|program| (Direction::In, program));
        inwards.chain([(Direction::Out, &self.outwards)])
    }

    /// Puts the programs at these interfaces, in place of those of a predecessor.
    pub(crate) fn attach(&self, channel: &mut Channel, interfaces: &[u32]) -> io::Result<()> {
        for interface in interfaces {
            for (direction, program) in self.programs() {
                filter::attach(channel, *interface, direction, program)?;
                tcx::attach(*interface, direction, program)?;
            }
        }
        Ok(())
    }

    /// Whether all programs are still attached and run first.
    pub(crate) fn is_attached(
        &self,
        channel: &mut Channel,
        interfaces: &[u32],
    ) -> io::Result<bool> {
        for (direction, program) in self.programs() {
            let id = program.id()?;
            for interface in interfaces {
                if !filter::is_in_order(channel, *interface, direction, id)?
                    || !tcx::is_in_order(*interface, direction, program)?
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Checks, before attaching, that the programs recognize the VIP's packets, enforce the deadline, and use the same clock as this
    /// process, which a time namespace would break.
    fn self_test(&self, vips: &[IpAddr]) -> Result<(), VipError> {
        let word = self.word()?;
        let now = || u64::try_from(khactl_sys::clock::boottime().as_nanos()).unwrap_or(0);
        for vip in vips {
            for (direction, program) in self.programs() {
                let frame = match direction {
                    Direction::In => to_vip(*vip),
                    Direction::Out => from_vip(*vip),
                };
                let cases = [
                    (0, DROP),
                    // A deadline that just passed must drop; one an hour ahead must pass.
                    (now(), DROP),
                    (now() + AHEAD_NS, PASS),
                ];
                for (deadline, expected) in cases {
                    word.store(deadline);
                    let action = program.test_run(&frame);
                    word.store(0);
                    let action = action.map_err(|cause| VipError::BpfRefused {
                        verdict: String::new(),
                        cause,
                    })?;
                    if action != expected {
                        return Err(VipError::BpfSelfTest { vip: *vip });
                    }
                }
            }
        }
        Ok(())
    }
}

/// Before Linux 5.11, maps and programs count as locked memory summed over all of root's processes, which soon exceeds the default
/// limit. If raising it fails, creating the map reports the error.
fn lift_memory_limit() {
    let unlimited = Rlimit {
        current: None,
        maximum: None,
    };
    let _stays = setrlimit(Resource::Memlock, unlimited);
}

/// The deadlines of all installed gates, including other processes'. Needs CAP_SYS_ADMIN if there are any.
pub(crate) fn installed_words(channel: &mut Channel) -> io::Result<Vec<Word>> {
    let mut maps = std::collections::BTreeSet::new();
    for installed in filter::installed(channel)? {
        maps.extend(Program::by_id(installed.program)?.map_ids()?);
    }
    for (_, _, program) in tcx::installed()? {
        maps.extend(program.map_ids()?);
    }
    maps.into_iter()
        .map(|id| WordMap::by_id(id)?.word())
        .collect()
}
