//! Limits the bundle downloads. Each holds a file and a chunk for as long as its node does not read.

use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A node reads one file at a time, but may ask for the next before the last stream is dropped.
const PER_NODE_MAX: usize = 2;
const TOTAL_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Downloads(Mutex<Vec<Weak<str>>>);

impl Downloads {
    /// Returns a permit that holds the node's name, and counts until it is dropped.
    pub(super) fn begin(&self, name: &str) -> Option<Arc<str>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|permit| permit.strong_count() > 0);
        let own = open
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|other| **other == *name)
            .count();
        if own >= PER_NODE_MAX || open.len() >= TOTAL_MAX {
            return None;
        }
        let permit: Arc<str> = Arc::from(name);
        open.push(Arc::downgrade(&permit));
        Some(permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_are_limited_per_node_and_in_total() {
        let downloads = Downloads::default();
        let mut open: Vec<_> = (0..99).filter_map(|_| downloads.begin("a")).collect();
        assert_eq!(open.len(), PER_NODE_MAX);
        open.extend((0..99).filter_map(|n| downloads.begin(&format!("n{n}"))));
        assert_eq!(open.len(), TOTAL_MAX);
        open.remove(0);
        assert!(downloads.begin("a").is_some());
    }
}
