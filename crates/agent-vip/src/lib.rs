//! khad's side of khavip: its client, VIP transfers, and the cleanup after it exits.

pub mod client;
pub mod clients;
pub mod health_ca;
pub mod release;
pub mod spare_sockets;
pub mod transfer;
