//! Finds the drop-in that makes containerd fail.
//!
//! Each failure leaves out one more file, the newest first. Once containerd works, the last of them is rejected, and the others return.
//! If containerd also fails without any, none is rejected.

use crate::node_host::Facts;

/// containerd's CRI service can still exit shortly after containerd has begun to answer.
const PROVEN_MS: u64 = 3_000;

/// The files are given by their digests.
#[derive(Debug, Default)]
pub(in crate::node_host) struct Trial {
    suspects: Vec<String>,
    rejected: Vec<String>,
    /// Something else explains the failure.
    cleared: bool,
    /// The inputs with which containerd has last worked. Later exits with them, such as by a tool's SIGHUP, say nothing about a file.
    proven: Option<String>,
}

impl Trial {
    pub(in crate::node_host) fn leaves_out(&self, digest: &str) -> bool {
        self.has_rejected(digest) || self.suspects.iter().any(|one| one == digest)
    }

    pub(super) fn has_rejected(&self, digest: &str) -> bool {
        self.rejected.iter().any(|one| one == digest)
    }

    pub(in crate::node_host) fn clear_suspects(&mut self) {
        self.cleared = !self.suspects.is_empty();
    }

    /// Forgets the files that have changed, and ends the search if containerd works.
    pub(in crate::node_host) fn observe(&mut self, facts: &Facts, shows_damage: bool, now_ms: u64) {
        let files = &facts.extensions.drop_ins;
        let exists = |digest: &String| files.iter().any(|file| file.digest == *digest);
        if !self.suspects.iter().all(exists) {
            (self.suspects, self.cleared) = (Vec::new(), false);
        }
        self.rejected.retain(exists);
        let process = &facts.containerd;
        if process.serves() && process.age_ms(now_ms) >= PROVEN_MS && !shows_damage {
            self.proven.clone_from(&process.digest);
            let last = self.suspects.pop().filter(|_| !self.cleared);
            self.rejected.extend(last);
            (self.suspects, self.cleared) = (Vec::new(), false);
        }
    }

    /// containerd fails with its current inputs. With `damaged`, its state would be rebuilt, so even proven files are left out first.
    pub(in crate::node_host) fn note_failure(&mut self, facts: &Facts, damaged: bool) {
        let applied = facts.extensions.drop_ins.iter().filter(|file| file.applied);
        match applied.max_by_key(|file| file.modified_s) {
            None => self.clear_suspects(),
            Some(newest) if damaged || self.proven != facts.containerd.digest => {
                self.suspects.push(newest.digest.clone());
            }
            Some(_) => {}
        }
    }
}
