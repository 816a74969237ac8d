//! The command-line definitions of khad, khanode and khavip. They are separate from the binaries so that khactl can generate their man pages and
//! a test can check the documentation against them.

pub mod khad;
pub mod khanode;
pub mod khavip;
