//! What each follower has acknowledged to this leader. A follower that later lacks such an entry was rolled back.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::types::Vote;

/// What is known of one follower.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Follower {
    /// The highest index that it has acknowledged.
    pub(crate) index: Option<u64>,
    pub(crate) rolled_back: bool,
}

impl Follower {
    /// Whether a conflict at that index proves a rollback. `self` must be from before the request was sent.
    pub(crate) fn has_lost(self, index: u64) -> bool {
        self.index.is_some_and(|acknowledged| index <= acknowledged)
    }
}

/// Shared by all links. Only a leader's own term counts, because other leaders may truncate a follower's log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Acknowledged(Arc<Mutex<BTreeMap<u64, (Vote, Follower)>>>);

impl Acknowledged {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (Vote, Follower)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn of(&self, id: u64, vote: &Vote) -> Follower {
        match self.lock().get(&id) {
            Some((known, follower)) if known == vote => *follower,
            _ => Follower::default(),
        }
    }

    pub(crate) fn update(&self, id: u64, vote: &Vote, change: impl FnOnce(&mut Follower)) {
        let mut all = self.lock();
        let (known, follower) = all.entry(id).or_insert((*vote, Follower::default()));
        if *known < *vote {
            (*known, *follower) = (*vote, Follower::default());
        }
        if known == vote {
            change(follower);
        }
    }

    /// For a member that is added: it may begin with an empty log.
    pub(crate) fn forget(&self, id: u64) {
        self.lock().remove(&id);
    }
}
