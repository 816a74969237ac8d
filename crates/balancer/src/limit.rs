//! Computes the limit on concurrent connections. Pure.

/// One for the client and one for the backend.
const DESCRIPTORS_EACH: u64 = 2;

/// Reserved for the process's own sockets and files, health checks, waiting clients and parallel connection attempts.
const DESCRIPTORS_RESERVED: u64 = 256;

/// The effective connection limit and its cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectionLimit {
    pub(crate) connections: usize,
    /// The open file limit allows fewer connections than are configured.
    pub(crate) by_descriptors: bool,
}

/// The number of connections that `descriptors` open files allow; at least one.
pub(crate) fn descriptor_capacity(descriptors: u64) -> usize {
    let connections = descriptors.saturating_sub(DESCRIPTORS_RESERVED) / DESCRIPTORS_EACH;
    usize::try_from(connections).unwrap_or(usize::MAX).max(1)
}

/// The lower of the configured limit and the descriptor-based one.
pub(crate) fn limit(wanted: usize, descriptor_capacity: usize) -> ConnectionLimit {
    ConnectionLimit {
        connections: wanted.min(descriptor_capacity),
        by_descriptors: wanted > descriptor_capacity,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_the_lower_of_configuration_and_descriptors() {
        assert_eq!(descriptor_capacity(20_000), 9_872);
        let of_few = limit(20_000, descriptor_capacity(20_000));
        assert_eq!((of_few.connections, of_few.by_descriptors), (9_872, true));
        let of_many = limit(20_000, descriptor_capacity(524_288));
        assert_eq!(
            (of_many.connections, of_many.by_descriptors),
            (20_000, false)
        );
    }

    #[test]
    fn at_least_one_connection_is_allowed() {
        assert_eq!(descriptor_capacity(0), 1);
        assert_eq!(descriptor_capacity(257), 1);
        assert!(descriptor_capacity(u64::MAX) > 1_000_000);
    }
}
