//! khad's side of khavip: its client, transfers of the VIP, and the release after its death.

pub(crate) mod client;
pub(crate) mod clients;
pub(crate) mod health_ca;
pub(crate) mod release;
pub(crate) mod spare_sockets;
pub(crate) mod transfer;
