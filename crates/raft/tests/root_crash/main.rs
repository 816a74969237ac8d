//! Tests of a member under process crashes, power cuts and full disks. Needs root.

mod full_disk;
mod loop_disk;
#[path = "../group/node.rs"]
mod node;
#[path = "../group/numbers.rs"]
mod numbers;
mod power_cut;
