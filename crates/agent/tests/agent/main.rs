//! Tests of the agent through its public interface.

mod membership_orders;
mod net;
mod released;
mod reset;
