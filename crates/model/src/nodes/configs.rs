//! The configurations that the spec asks of the nodes.

use std::collections::BTreeMap;

use super::NodeConfig;
use crate::state::ClusterState;

/// A configuration is missing while this member lacks its bundle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeConfigs {
    /// For the members, and the nodes without a pool.
    pub base: Option<NodeConfig>,
    pub pools: BTreeMap<String, NodeConfig>,
}

impl NodeConfigs {
    pub const NONE: Self = Self {
        base: None,
        pools: BTreeMap::new(),
    };

    /// The configuration for a host.
    pub fn of(&self, state: &ClusterState, name: &str) -> Option<&NodeConfig> {
        self.for_pool(state.pool_of(name))
    }

    pub fn for_pool(&self, pool: Option<&str>) -> Option<&NodeConfig> {
        pool.map_or(self.base.as_ref(), |pool| self.pools.get(pool))
    }
}

impl From<Option<NodeConfig>> for NodeConfigs {
    fn from(base: Option<NodeConfig>) -> Self {
        Self {
            base,
            pools: BTreeMap::new(),
        }
    }
}
