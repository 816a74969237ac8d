//! The command-line definitions of khad and khavip. They are separate from the binaries so that khactl can generate their man pages and
//! a test can check the documentation against them.

pub mod khad;
pub mod khavip;
