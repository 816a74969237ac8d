//! Runs self-fencing on the lease thread: passes time and responses to the state machine, and kills the processes that it selects. Does
//! not allocate or block, apart from a small write to tmpfs.

use khactl_lease::Configuration;

use super::clock::boottime_ns;
use super::contact_file::ContactFile;
use crate::fence::{Fence, FenceView, FencedProcess, ProcessId};

/// The fencing state machine and its processes.
pub(super) struct Fencing {
    decision: Fence,
    processes: Box<[FencedProcess]>,
    contact_file: ContactFile,
}

impl Fencing {
    pub(super) fn new(decision: Fence, contact_file: ContactFile) -> Self {
        Self {
            decision,
            processes: Box::default(),
            contact_file,
        }
    }

    /// Sets the members whose majority counts.
    pub(super) fn configure(&mut self, members: Configuration, confirmed: bool) {
        self.decision.configure(members, confirmed, boottime_ns());
    }

    /// Replaces the process list. Overdue processes are killed before the list is reported as fenced.
    pub(super) fn guard(&mut self, processes: Box<[FencedProcess]>) {
        let ids = processes.iter().map(|process| process.id);
        self.decision.guard(ids, boottime_ns());
        self.processes = processes;
        self.enforce();
    }

    /// Kills the overdue processes.
    pub(super) fn enforce(&mut self) {
        let now = boottime_ns();
        for (index, id) in self.decision.overdue(now) {
            self.kill(index, id, now);
        }
    }

    /// Kills all armed processes now, because this thread is exiting and cannot kill them later.
    pub(super) fn give_up(&mut self) {
        let now = boottime_ns();
        for (index, id) in self.decision.armed() {
            self.kill(index, id, now);
        }
    }

    fn kill(&mut self, index: usize, id: ProcessId, now: u64) {
        let process = self.processes.iter().find(|process| process.id == id);
        let done = process.is_none_or(FencedProcess::kill);
        self.decision.fired(index, done, now);
    }

    /// The sequence number of a query to all other members, if one is due.
    pub(super) fn query(&mut self) -> Option<u64> {
        self.decision.query(boottime_ns())
    }

    /// Any response proves two-way connectivity, so its lease state is ignored.
    pub(super) fn answered(&mut self, from: u64, seq: u64, now: u64) {
        self.decision.answered(from, seq, now);
    }

    /// The earliest time at which there is something to do.
    pub(super) fn wake(&self) -> u64 {
        self.decision.wake()
    }

    /// Returns the status, and records its contact time for the next process.
    pub(super) fn report(&mut self) -> FenceView {
        let view = self.decision.view();
        self.contact_file.note(view.contact);
        view
    }
}

impl Drop for Fencing {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.give_up();
        }
    }
}
