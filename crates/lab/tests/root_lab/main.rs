//! Tests of the lab. They need root.

mod impair;
mod lab;
mod node;
mod oracle;
mod routed;
