//! Tests of the agent that need root.

mod net;
mod reset;
mod spare_sockets;
