//! An interface's TCX program chain (Linux 6.6 and later), which runs before any other filter. A program stays attached until it is
//! detached, even after the attaching process exits.

use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

use super::call::{Command, call};
use super::program::Program;

/// `BPF_F_BEFORE`: at the head, if nothing else is named.
const BEFORE: u32 = 1 << 3;
/// Exceeds any realistic chain length.
const PROGRAMS_MAX: usize = 64;

/// The traffic direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Chain {
    /// `BPF_TCX_INGRESS`.
    In = 46,
    /// `BPF_TCX_EGRESS`.
    Out = 47,
}

/// `BPF_PROG_ATTACH` (8) and `BPF_PROG_DETACH` (9).
#[repr(C)]
struct Change<const COMMAND: libc::c_int> {
    interface: u32,
    program: RawFd,
    chain: u32,
    flags: u32,
    replaced: u32,
    relative: u32,
    revision: u64,
}

// SAFETY: the layout is that of the union member for attaching and detaching; it holds no address.
unsafe impl<const COMMAND: libc::c_int> Command for Change<COMMAND> {
    const COMMAND: libc::c_int = COMMAND;
}

#[repr(C)]
struct Query {
    interface: u32,
    chain: u32,
    wanted_flags: u32,
    attach_flags: u32,
    program_ids: u64,
    count: u32,
    padding: u32,
    program_flags: u64,
    link_ids: u64,
    link_flags: u64,
    revision: u64,
}

// SAFETY: the layout is that of `bpf_attr.query`; `programs` points the only nonzero address at a buffer of `count` IDs.
unsafe impl Command for Query {
    const COMMAND: libc::c_int = 16;
}

impl Chain {
    /// The IDs of an interface's programs, in execution order. Fails with `InvalidInput` on a kernel without TCX.
    pub fn programs(self, interface: u32) -> io::Result<Vec<u32>> {
        let mut ids = [0_u32; PROGRAMS_MAX];
        let mut query = Query {
            interface,
            chain: self as u32,
            wanted_flags: 0,
            attach_flags: 0,
            program_ids: ids.as_mut_ptr().expose_provenance() as u64,
            count: u32::try_from(PROGRAMS_MAX).map_err(io::Error::other)?,
            padding: 0,
            program_flags: 0,
            link_ids: 0,
            link_flags: 0,
            revision: 0,
        };
        match call(&mut query) {
            Ok(_) => Ok(ids[..(query.count as usize).min(PROGRAMS_MAX)].to_vec()),
            // An interface without a chain.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Puts a program at the head. `AlreadyExists` if it is in the chain.
    pub fn attach_first(self, interface: u32, program: &Program) -> io::Result<()> {
        call(&mut self.change::<8>(interface, program, BEFORE)).map(|_| ())
    }

    /// Fails with `NotFound` if the program is not in the chain.
    pub fn detach(self, interface: u32, program: &Program) -> io::Result<()> {
        call(&mut self.change::<9>(interface, program, 0)).map(|_| ())
    }

    fn change<const COMMAND: libc::c_int>(
        self,
        interface: u32,
        program: &Program,
        flags: u32,
    ) -> Change<COMMAND> {
        Change {
            interface,
            program: program.as_fd().as_raw_fd(),
            chain: self as u32,
            flags,
            replaced: 0,
            relative: 0,
            revision: 0,
        }
    }
}
