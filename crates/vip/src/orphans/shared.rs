//! The last list of clients from each recent holder. Pure.

use std::time::Duration;

use khactl_balancer::Flow;

/// A holder that has shared its own clients for this long has finished probing those of its predecessor.
const SUPERSEDED_AFTER: Duration = Duration::from_secs(30);
const LISTS_MAX: usize = 3;

#[derive(Debug)]
struct List {
    host_id: u64,
    received: Duration,
    clients: Vec<Flow>,
}

/// Oldest first. A list does not expire by itself, because clients keep waiting while no host holds the VIP.
#[derive(Debug, Default)]
pub(super) struct SharedClients(Vec<List>);

impl SharedClients {
    pub(super) fn replace(&mut self, host_id: u64, clients: Vec<Flow>, now: Duration) {
        self.0.retain(|list| {
            list.host_id != host_id && now.saturating_sub(list.received) < SUPERSEDED_AFTER
        });
        if self.0.len() >= LISTS_MAX {
            self.0.remove(0);
        }
        self.0.push(List {
            host_id,
            received: now,
            clients,
        });
    }

    /// Those of the latest holder first.
    pub(super) fn all(&self) -> Vec<Flow> {
        self.0
            .iter()
            .rev()
            .flat_map(|list| &list.clients)
            .copied()
            .collect()
    }

    /// When the last list arrived, and from which holder.
    pub(super) fn latest(&self) -> Option<(Duration, u64)> {
        self.0.last().map(|list| (list.received, list.host_id))
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|list| list.clients.len()).sum()
    }

    pub(super) fn forget_until(&mut self, time: Duration) {
        self.0.retain(|list| list.received > time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(shared: &SharedClients) -> Vec<u16> {
        shared.all().iter().map(|flow| flow.client.port()).collect()
    }

    fn share(shared: &mut SharedClients, host_id: u64, port: u16, at_s: u64) {
        shared.replace(
            host_id,
            vec![Flow {
                client: ([10, 0, 0, 7], port).into(),
                port: 80,
            }],
            Duration::from_secs(at_s),
        );
    }

    #[test]
    fn a_predecessors_list_is_kept_until_its_successor_has_had_time_to_probe() {
        let mut shared = SharedClients::default();
        share(&mut shared, 1, 100, 0);
        share(&mut shared, 1, 101, 1);
        share(&mut shared, 2, 200, 2);
        assert_eq!(ports(&shared), [200, 101]);
        share(&mut shared, 2, 201, 31);
        assert_eq!(ports(&shared), [201]);
    }

    #[test]
    fn the_number_of_lists_is_bounded_and_probed_lists_are_forgotten() {
        let mut shared = SharedClients::default();
        for host in 1..=9_u16 {
            share(&mut shared, host.into(), host, host.into());
        }
        assert_eq!(ports(&shared), [9, 8, 7]);
        shared.forget_until(Duration::from_secs(8));
        assert_eq!(ports(&shared), [9]);
    }
}
