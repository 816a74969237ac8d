//! Infers from times and revisions how the timelines relate that have no lineage record: those of khactl 0.2.0 and 0.3.0.
//!
//! This module is frozen. A case that it gets wrong needs a recorded fact in [`crate::lineage`], not another rule here.

mod branch;
mod history;

pub use history::Ancestor;
