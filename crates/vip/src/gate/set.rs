//! Opens and closes the nftables gate by adding and deleting the only element of a set. The element's timeout counts from when the
//! kernel applies the message, so a stall after reading the clock keeps the gate open longer.

use std::io;

use khactl_netlink::channel::Channel;
use khactl_netlink::message::{ACK, CREATE, Message};

pub(crate) const TABLE: &str = "khactl_gate";
pub(crate) const SET: &str = "open";

/// The element on layer 2: `ARPHRD_ETHER`, the type of every interface with such a VIP.
const ETHERNET: u16 = 1;

/// No lease is longer than 2 s; the kernel refuses an expiration beyond the timeout.
const TIMEOUT_MS: u64 = 10_000;

/// Two jiffies of the slowest kernel (HZ 100), the least that the kernel counts with certainty:
/// with less left the gate closes now, a little early.
const LEAST_MS: u64 = 20;

const NS_PER_MS: u64 = 1_000_000;

// `linux/netfilter/nfnetlink.h` and `nf_tables.h`.
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NFTABLES: u16 = 10;
const GET_TABLE: u16 = NFTABLES << 8 | 0x1;
const DELETE_TABLE: u16 = NFTABLES << 8 | 0x2;
const NEW_ELEMENT: u16 = NFTABLES << 8 | 0xc;
const DELETE_ELEMENT: u16 = NFTABLES << 8 | 0xe;
const TABLE_NAME: u16 = 1;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const ELEMENT: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_TIMEOUT: u16 = 4;
const ELEMENT_EXPIRATION: u16 = 5;
const VALUE: u16 = 1;

/// The gate's table, by the number of its family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    /// `inet`.
    Routed = 1,
    /// `netdev`.
    Layer2 = 5,
}

impl Table {
    pub(crate) const BOTH: [Self; 2] = [Self::Layer2, Self::Routed];
}

/// The set, with its messages made beforehand.
#[derive(Debug)]
pub(crate) struct OpenSet {
    table: Table,
    channel: Channel,
    open: Message,
    /// The offsets of the expiration values in `open`.
    expirations: [usize; 2],
    close: Message,
}

impl OpenSet {
    /// Touches nothing yet.
    pub(crate) fn new(table: Table) -> io::Result<Self> {
        let mut open = Message::default();
        begin(&mut open);
        // Before Linux 6.12, adding an existing element keeps its timeout, and deleting a missing one fails. So add, delete and add
        // again in one transaction.
        let first = element(&mut open, table, NEW_ELEMENT, CREATE);
        element(&mut open, table, DELETE_ELEMENT, 0);
        let last = element(&mut open, table, NEW_ELEMENT, CREATE | ACK);
        open.begin(BATCH_END, 0, &family(0, NFTABLES));
        let mut close = Message::default();
        begin(&mut close);
        element(&mut close, table, DELETE_ELEMENT, ACK);
        close.begin(BATCH_END, 0, &family(0, NFTABLES));
        Ok(Self {
            table,
            channel: Channel::netfilter()?,
            open,
            expirations: [first, last],
            close,
        })
    }

    /// Opens the gate until the deadline, or closes it if less than `LEAST_MS` remains. Sends one message and does not allocate.
    pub(crate) fn set(&mut self, until_boottime_ns: u64, now_ns: u64) -> io::Result<()> {
        let left_ms = until_boottime_ns.saturating_sub(now_ns) / NS_PER_MS;
        if left_ms < LEAST_MS {
            return self.close();
        }
        let expiration = left_ms.min(TIMEOUT_MS).to_be_bytes();
        for at in self.expirations {
            self.open.overwrite(at, &expiration);
        }
        self.channel.execute(&self.open)
    }

    /// Closed when it returns. Without the element, or the set, it is closed already.
    pub(crate) fn close(&mut self) -> io::Result<()> {
        match self.channel.execute(&self.close) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Whether the table is there.
    pub(crate) fn is_installed(&mut self) -> io::Result<bool> {
        let mut request = Message::default();
        request.begin(GET_TABLE, ACK, &family(self.table as u8, 0));
        request.text(TABLE_NAME, TABLE);
        match self.channel.execute(&request) {
            Ok(()) => Ok(true),
            Err(error) if is_absent(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes the table and its contents.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        let mut request = Message::default();
        begin(&mut request);
        request.begin(DELETE_TABLE, ACK, &family(self.table as u8, 0));
        request.text(TABLE_NAME, TABLE);
        request.begin(BATCH_END, 0, &family(0, NFTABLES));
        match self.channel.execute(&request) {
            Err(error) if is_absent(&error) => Ok(()),
            result => result,
        }
    }
}

fn begin(batch: &mut Message) {
    batch.begin(BATCH_BEGIN, 0, &family(0, NFTABLES));
}

/// Appends a message about the element. Returns the offset of its expiration value, if it has one.
fn element(batch: &mut Message, table: Table, kind: u16, flags: u16) -> usize {
    batch.begin(kind, flags, &family(table as u8, 0));
    batch.text(LIST_TABLE, TABLE);
    batch.text(LIST_SET, SET);
    let elements = batch.nest(LIST_ELEMENTS);
    let element = batch.nest(ELEMENT);
    let key = batch.nest(ELEMENT_KEY);
    match table {
        Table::Layer2 => batch.attribute(VALUE, &ETHERNET.to_ne_bytes()),
        Table::Routed => batch.attribute(VALUE, &0_u32.to_ne_bytes()),
    };
    batch.end(key);
    let mut expiration = 0;
    if kind == NEW_ELEMENT {
        batch.attribute(ELEMENT_TIMEOUT, &TIMEOUT_MS.to_be_bytes());
        expiration = batch.attribute(ELEMENT_EXPIRATION, &0_u64.to_be_bytes());
    }
    batch.end(element);
    batch.end(elements);
    expiration
}

/// `nfgenmsg`.
fn family(family: u8, resource: u16) -> [u8; 4] {
    let [high, low] = resource.to_be_bytes();
    [family, 0, high, low]
}

/// No such table, or a kernel that has none.
fn is_absent(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let absent = [Errno::NOENT, Errno::OPNOTSUPP, Errno::INVAL].map(Errno::raw_os_error);
    error
        .raw_os_error()
        .is_some_and(|errno| absent.contains(&errno))
}
