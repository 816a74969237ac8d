//! Tests the gate in the real kernel: its verdicts on each kind of packet, traffic on a link, and what outlives a process. Needs root.

mod fallback;
#[path = "../root_vip/network.rs"]
#[expect(
    dead_code,
    reason = "each of the two test programs uses its own part of it"
)]
mod network;
mod process;
mod segment;
mod verdicts;
mod wire;
