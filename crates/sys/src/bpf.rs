//! BPF programs for packets, and the one word of memory that such a program shares with a process.
//!
//! Uses `bpf(2)` directly, with no object files, loader or compiler. The caller supplies the instructions, and the kernel's verifier
//! checks their safety.

mod call;
mod chain;
mod program;
mod word;

pub use chain::Chain;
pub use program::{LoadError, Program};
pub use word::{Word, WordMap};
