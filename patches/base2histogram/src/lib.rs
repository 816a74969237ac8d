//! Replaces openraft's dependency of the same name. The original allocates 24 MiB of tables on first use, nearly half of an agent's
//! memory, for statistics that openraft only exposes with its `runtime-stats` feature. This crate implements the API that openraft
//! uses, without tables.
//!
//! Values are accurate to a factor of two. No behavior depends on them.

mod chart;
mod histogram;
mod percentiles;

pub use chart::AsciiChart;
pub use histogram::Histogram;
pub use percentiles::PercentileStats;
