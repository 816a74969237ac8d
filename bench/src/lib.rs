//! The measurements and the report that the benchmarks share.

pub mod figure;
pub mod report;
