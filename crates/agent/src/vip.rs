//! khad's side of khavip: its client, VIP transfers, and the cleanup after it exits.

pub(crate) mod client;
pub(crate) mod clients;
pub(crate) mod health_ca;
pub(crate) mod release;
pub(crate) mod spare_sockets;
pub(crate) mod transfer;
