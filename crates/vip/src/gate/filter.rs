//! Attaches the gate to an interface: a `clsact` qdisc with one filter per direction, first in order. The filters, their program and
//! its map outlive the process, until they or the interface are removed.
//!
//! The preference alone does not make a filter first. Among BPF filters with the same preference, the newest runs first
//! (`cls_bpf_change` inserts at the head), and a packet that it accepts bypasses ours.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{ACK, CREATE, DUMP, EXCL, Message, find, find_text, find_u32};
use khactl_sys::bpf::Program;

use crate::gate::program::Direction;

/// Identifies our filters.
pub(crate) const NAME: &str = "khactl-gate";

// Messages of `linux/rtnetlink.h`.
const NEW_DISCIPLINE: u16 = 36;
const DELETE_DISCIPLINE: u16 = 37;
const GET_DISCIPLINE: u16 = 38;
const NEW_FILTER: u16 = 44;
const DELETE_FILTER: u16 = 45;
const GET_FILTER: u16 = 46;

// Attributes of `linux/rtnetlink.h` and `linux/pkt_cls.h`.
const KIND: u16 = 1;
const OPTIONS: u16 = 2;
const CHAIN: u16 = 11;
const BPF_FD: u16 = 6;
const BPF_NAME: u16 = 7;
const BPF_FLAGS: u16 = 8;
const BPF_FLAGS_GENERAL: u16 = 9;
const BPF_ID: u16 = 11;
/// The program's answer is the verdict.
const DIRECT_ACTION: u32 = 1;
/// `TCA_CLS_FLAGS_SKIP_HW`: a card's processor does not see the map.
const NOT_IN_HARDWARE: u32 = 1;

const CLSACT: &str = "clsact";
const CLSACT_PARENT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;

/// The first preference, so that no other filter accepts a packet before ours can drop it.
const PREFERENCE: u32 = 1;
/// Reusing a handle replaces that filter in place. A filter with a new handle is inserted before it.
const HANDLE: u32 = 0x6b68;
/// `ETH_P_ALL`, in network byte order.
const EVERY_PROTOCOL: u16 = 0x0003_u16.to_be();

/// An installed gate filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Installed {
    pub(crate) interface: u32,
    /// The program's ID.
    pub(crate) program: u32,
}

/// A filter on one interface and direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Filter {
    handle: u32,
    /// The program's ID, if this is a gate filter.
    ours: Option<u32>,
    /// The filter is in chain 0, so it runs for every packet and not only after a jump.
    in_main_chain: bool,
}

impl Direction {
    pub(crate) const BOTH: [Self; 2] = [Self::In, Self::Out];

    fn parent(self) -> u32 {
        match self {
            Self::In => 0xffff_fff2,
            Self::Out => 0xffff_fff3,
        }
    }
}

/// Attaches the program as the first filter, replacing any earlier gate filter without a gap: each packet passes through the old or the
/// new one.
pub(crate) fn attach(
    channel: &mut Channel,
    interface: u32,
    direction: Direction,
    program: &Program,
) -> io::Result<()> {
    let mut request = Message::default();
    request.begin(
        NEW_DISCIPLINE,
        ACK | CREATE | EXCL,
        &tcmsg(interface, CLSACT_HANDLE, CLSACT_PARENT, 0),
    );
    request.text(KIND, CLSACT);
    if let Err(error) = channel.execute(&request) {
        // An `ingress` qdisc has the same handle, but only one filter list for both directions, so the gate cannot use it.
        let has_clsact = error.kind() == io::ErrorKind::AlreadyExists
            && clsact_interfaces(channel)?.contains(&interface);
        if !has_clsact {
            return Err(error);
        }
    }
    let existing = filters_at(channel, interface, direction)?;
    let handle = match existing.iter().find(|filter| filter.in_main_chain) {
        Some(first) if first.ours.is_some() => first.handle,
        _ => (HANDLE..=u32::MAX)
            .find(|handle| existing.iter().all(|filter| filter.handle != *handle))
            .unwrap_or(HANDLE),
    };
    let mut request = Message::default();
    let tcmsg = filter(interface, direction, handle);
    request.begin(NEW_FILTER, ACK | CREATE, &tcmsg);
    request.text(KIND, "bpf");
    let options = request.nest(OPTIONS);
    request.attribute(BPF_FD, &program.as_fd().as_raw_fd().to_ne_bytes());
    request.text(BPF_NAME, NAME);
    request.attribute(BPF_FLAGS, &DIRECT_ACTION.to_ne_bytes());
    request.attribute(BPF_FLAGS_GENERAL, &NOT_IN_HARDWARE.to_ne_bytes());
    request.end(options);
    channel.execute(&request)?;
    delete(channel, interface, direction, |filter| {
        filter.handle != handle
    })
}

/// Deletes the gate filters that match `unwanted`.
fn delete(
    channel: &mut Channel,
    interface: u32,
    direction: Direction,
    unwanted: impl Fn(&Filter) -> bool,
) -> io::Result<()> {
    for old in filters_at(channel, interface, direction)? {
        if old.ours.is_none() || !unwanted(&old) {
            continue;
        }
        let mut request = Message::default();
        let tcmsg = filter(interface, direction, old.handle);
        request.begin(DELETE_FILTER, ACK, &tcmsg);
        request.text(KIND, "bpf");
        match channel.execute(&request) {
            Err(error) if !is_absent(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes an interface's incoming gate filters.
pub(crate) fn detach_ingress(channel: &mut Channel, interface: u32) -> io::Result<()> {
    delete(channel, interface, Direction::In, |_| true)
}

/// Removes an interface's gate filters, and the qdisc if it has no others.
pub(crate) fn detach(channel: &mut Channel, interface: u32) -> io::Result<()> {
    for direction in Direction::BOTH {
        delete(channel, interface, direction, |_| true)?;
    }
    for direction in Direction::BOTH {
        if !filters_at(channel, interface, direction)?.is_empty() {
            return Ok(());
        }
    }
    let mut request = Message::default();
    request.begin(
        DELETE_DISCIPLINE,
        ACK,
        &tcmsg(interface, CLSACT_HANDLE, CLSACT_PARENT, 0),
    );
    channel.execute(&request).or_else(|error| {
        if is_absent(&error) {
            Ok(())
        } else {
            Err(error)
        }
    })
}

/// Every filter of ours in this network namespace.
pub(crate) fn installed(channel: &mut Channel) -> io::Result<Vec<Installed>> {
    let mut installed = Vec::new();
    for interface in clsact_interfaces(channel)? {
        for direction in Direction::BOTH {
            let existing = filters_at(channel, interface, direction)?;
            let ours = existing.into_iter().filter_map(|filter| filter.ours);
            installed.extend(ours.map(|program| Installed { interface, program }));
        }
    }
    Ok(installed)
}

/// Whether the program with this ID runs first and is the only gate filter.
pub(crate) fn is_in_order(
    channel: &mut Channel,
    interface: u32,
    direction: Direction,
    program: u32,
) -> io::Result<bool> {
    let existing = filters_at(channel, interface, direction)?;
    let first = existing.iter().find(|filter| filter.in_main_chain);
    let ours = existing.iter().filter(|filter| filter.ours.is_some());
    Ok(first.is_some_and(|first| first.ours == Some(program)) && ours.count() == 1)
}

/// The interfaces that have a `clsact` discipline.
fn clsact_interfaces(channel: &mut Channel) -> io::Result<Vec<u32>> {
    let mut request = Message::default();
    request.begin(GET_DISCIPLINE, DUMP, &tcmsg(0, 0, 0, 0));
    let mut interfaces = Vec::new();
    channel.dump(&request, NEW_DISCIPLINE, |payload| {
        if let Some((interface, _, attributes)) = parse_tcmsg(payload)
            && find_text(attributes, KIND) == Some(CLSACT)
        {
            interfaces.push(interface);
        }
    })?;
    Ok(interfaces)
}

/// The filters in execution order; empty if the interface is gone.
fn filters_at(
    channel: &mut Channel,
    interface: u32,
    direction: Direction,
) -> io::Result<Vec<Filter>> {
    let mut request = Message::default();
    request.begin(
        GET_FILTER,
        DUMP,
        &tcmsg(interface, 0, direction.parent(), 0),
    );
    let mut filters = Vec::new();
    let dumped = channel.dump(&request, NEW_FILTER, |payload| {
        let Some((_, handle, attributes)) = parse_tcmsg(payload) else {
            return;
        };
        // The dump includes a header entry for each preference.
        if handle == 0 {
            return;
        }
        let options = find(attributes, OPTIONS).unwrap_or_default();
        let ours = find_text(options, BPF_NAME) == Some(NAME);
        filters.push(Filter {
            handle,
            ours: find_u32(options, BPF_ID).filter(|_| ours),
            in_main_chain: find_u32(attributes, CHAIN).unwrap_or(0) == 0,
        });
    });
    match dumped {
        Err(error) if !is_absent(&error) => Err(error),
        _ => Ok(filters),
    }
}

/// No such filter, discipline or interface.
fn is_absent(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let absent = [Errno::NOENT, Errno::NODEV, Errno::INVAL].map(Errno::raw_os_error);
    error
        .raw_os_error()
        .is_some_and(|errno| absent.contains(&errno))
}

fn filter(interface: u32, direction: Direction, handle: u32) -> [u8; 20] {
    let info = PREFERENCE << 16 | u32::from(EVERY_PROTOCOL);
    tcmsg(interface, handle, direction.parent(), info)
}

fn tcmsg(interface: u32, handle: u32, parent: u32, info: u32) -> [u8; 20] {
    let mut bytes = [0; 20];
    for (at, word) in [(4, interface), (8, handle), (12, parent), (16, info)] {
        bytes[at..at + 4].copy_from_slice(&word.to_ne_bytes());
    }
    bytes
}

/// The interface, the handle and the attributes of a `tcmsg`.
fn parse_tcmsg(payload: &[u8]) -> Option<(u32, u32, &[u8])> {
    let (fixed, attributes) = payload.split_at_checked(20)?;
    let word =
        |at: usize| u32::from_ne_bytes([fixed[at], fixed[at + 1], fixed[at + 2], fixed[at + 3]]);
    Some((word(4), word(8), attributes))
}
