//! Which pool each node and each token belongs to. It requires feature level 3.

use std::collections::BTreeMap;
use std::net::IpAddr;

use khactl_errors::codes;
use serde::{Deserialize, Serialize};

use super::{NodeCommand, RecordCommand, not_found};
use crate::command::{AddToken, Command};
use crate::state::{ClusterState, Refused, Role};

/// Keeps the log entries of a restore small.
const NODES_PER_ENTRY: usize = 500;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pools {
    /// By the node's name. A node without a pool has the members' CPU architecture.
    pub nodes: BTreeMap<String, Placement>,
    /// The pools of tokens, by token ID.
    pub tokens: BTreeMap<String, String>,
    /// The directories that become the pools' bundles when the control plane's upgrade is complete.
    pub next_bundles: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub pool: String,
    /// The node's CPU architecture, as a Debian name.
    pub arch: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum PoolCommand {
    /// Adds a node token that admits nodes into a pool.
    AddToken {
        id: String,
        secret_hash: Vec<u8>,
        host_name: Option<String>,
        expires_at_ms: i64,
        uses: u32,
        pool: String,
    },
    /// Like [`RecordCommand::Admit`], for such a token.
    Admit {
        token_id: String,
        name: String,
        address: IpAddr,
        key_pin: String,
        arch: String,
    },
    Move {
        name: String,
        to: Option<Placement>,
    },
    /// See [`Pools::next_bundles`].
    SetNextBundles {
        directories: BTreeMap<String, String>,
    },
    /// Adds the pools of a backup's tokens, and of those of its nodes that have a record.
    Restore {
        nodes: BTreeMap<String, Placement>,
        tokens: BTreeMap<String, String>,
    },
}

impl From<PoolCommand> for Command {
    fn from(command: PoolCommand) -> Self {
        Self::Nodes(NodeCommand::Pool(command))
    }
}

impl PoolCommand {
    pub(super) fn audit_text(&self) -> Option<String> {
        Some(match self {
            Self::AddToken { id, pool, .. } => format!("create node token {id} for pool {pool}"),
            Self::Admit {
                token_id,
                name,
                address,
                ..
            } => format!("admit node {name} at {address} with token {token_id}"),
            Self::Move { name, to: Some(to) } => format!("move node {name} to pool {}", to.pool),
            Self::Move { name, to: None } => format!("move node {name} out of its pool"),
            Self::SetNextBundles { directories } if !directories.is_empty() => {
                let each = directories.iter();
                let each = each.map(|(pool, path)| format!("pool {pool} to {path}"));
                format!("upgrade {}", each.collect::<Vec<_>>().join(", "))
            }
            Self::SetNextBundles { .. } | Self::Restore { .. } => return None,
        })
    }
}

impl Pools {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The nodes of a pool, each with its CPU architecture.
    pub fn nodes_in<'a>(&'a self, pool: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let own = self.nodes.iter().filter(move |(_, node)| node.pool == pool);
        own.map(|(name, node)| (name.as_str(), node.arch.as_str()))
    }

    /// The entries with which a restore on a clean host takes these over, after the nodes' records.
    pub fn restore_commands(self) -> Vec<PoolCommand> {
        let placed: Vec<_> = self.nodes.into_iter().collect();
        let of_nodes = placed
            .chunks(NODES_PER_ENTRY)
            .map(|chunk| PoolCommand::Restore {
                nodes: chunk.iter().cloned().collect(),
                tokens: BTreeMap::new(),
            });
        let of_tokens = (!self.tokens.is_empty()).then_some(PoolCommand::Restore {
            nodes: BTreeMap::new(),
            tokens: self.tokens,
        });
        of_nodes.chain(of_tokens).collect()
    }
}

impl ClusterState {
    pub fn pool_of(&self, name: &str) -> Option<&str> {
        Some(&self.nodes.pools.nodes.get(name)?.pool)
    }

    /// How many nodes a pool has or, given `None`, the cluster. Members do not count, because they often run no applications.
    pub fn worker_count(&self, pool: Option<&str>) -> usize {
        let (records, members) = (&self.nodes.records, self.hosts.keys());
        let Some(wanted) = pool else {
            return records.len() - members.filter(|name| records.contains_key(*name)).count();
        };
        let placed = self.nodes.pools.nodes.values();
        placed.filter(|one| one.pool == wanted).count()
            - members.filter(|name| self.pool_of(name) == pool).count()
    }

    pub fn pool_of_token(&self, token_id: &str) -> Option<&str> {
        self.nodes.pools.tokens.get(token_id).map(String::as_str)
    }

    /// The pool of a node after its join: the token's for a new node, and its own for one that joins again.
    pub fn pool_after_join(
        &self,
        token_id: &str,
        name: &str,
        key_pin: &str,
    ) -> Result<Option<&str>, Refused> {
        let offered = self.pool_of_token(token_id);
        if self.node_with_key(name, key_pin).is_none() {
            return Ok(offered);
        }
        let own = self.pool_of(name);
        match offered {
            Some(other) if own != offered => Err(Refused::new(
                codes::POOL_TOKEN_MISMATCH,
                format!("the token is for pool {other}, but {name} is already a node outside it"),
                format!(
                    "join with a token without a pool; `khactl node move {name} --pool {other}` moves the node"
                ),
            )),
            _ => Ok(own),
        }
    }

    /// Refuses a host that cannot be in a pool.
    pub fn require_poolable(&self, name: &str) -> Result<(), Refused> {
        if self.hosts.contains_key(name) {
            return Err(Refused::new(
                codes::POOL_NOT_FOR_HOST,
                format!("{name} is a member, and only nodes are in pools"),
                "to give the members settings of their own, write those in spec.nodes and put every node into a pool",
            ));
        }
        let known = self.nodes.records.contains_key(name);
        known.then_some(()).ok_or_else(|| not_found(name))
    }

    pub(super) fn change_pools(
        &mut self,
        command: &PoolCommand,
        at_ms: i64,
    ) -> Result<(), Refused> {
        match command.clone() {
            PoolCommand::AddToken {
                id,
                secret_hash,
                host_name,
                expires_at_ms,
                uses,
                pool,
            } => {
                let token = AddToken {
                    id,
                    secret_hash,
                    role: Role::Node,
                    host_name,
                    expires_at_ms,
                    uses,
                };
                self.add_token(&token, at_ms)?;
                let pools = &mut self.nodes.pools.tokens;
                pools.retain(|known, _| self.tokens.contains_key(known));
                pools.insert(token.id, pool);
            }
            PoolCommand::Admit {
                token_id,
                name,
                address,
                key_pin,
                arch,
            } => {
                let pool = self.pool_after_join(&token_id, &name, &key_pin)?;
                let placement = pool.map(|pool| Placement {
                    pool: pool.to_owned(),
                    arch,
                });
                let admit = RecordCommand::Admit {
                    token_id,
                    name: name.clone(),
                    address,
                    key_pin,
                };
                self.change_node_record(&admit, at_ms)?;
                self.place(name, placement);
            }
            PoolCommand::Move { name, to } => self.move_node(name, to)?,
            PoolCommand::SetNextBundles { directories } => {
                self.nodes.pools.next_bundles = directories;
            }
            PoolCommand::Restore { mut nodes, tokens } => {
                nodes.retain(|name, _| self.require_poolable(name).is_ok());
                self.nodes.pools.nodes.extend(nodes);
                self.nodes.pools.tokens.extend(tokens);
            }
        }
        Ok(())
    }

    /// A node keeps its pool for the whole of a turn, and an update counts only for the pool in which it happened.
    fn move_node(&mut self, name: String, to: Option<Placement>) -> Result<(), Refused> {
        self.require_poolable(&name)?;
        if self.nodes.pools.nodes.get(&name) == to.as_ref() {
            return Ok(());
        }
        if let Some(turn) = self.node_turn(&name) {
            return Err(Refused::new(
                codes::POOL_NODE_IN_TURN,
                format!("{name} is being drained, updated or rebooted"),
                format!(
                    "wait until its turn has ended, or run `khactl operation abort {}`",
                    turn.operation
                ),
            ));
        }
        self.nodes.forget_update(&name);
        self.place(name, to);
        Ok(())
    }

    fn place(&mut self, name: String, placement: Option<Placement>) {
        let nodes = &mut self.nodes.pools.nodes;
        match placement {
            Some(placement) => nodes.insert(name, placement),
            None => nodes.remove(&name),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Entry;

    fn apply(state: &mut ClusterState, command: impl Into<Command>) -> Result<u64, &'static str> {
        let entry = Entry {
            actor: "root@cp1".into(),
            at_ms: 0,
            command: command.into(),
        };
        state.apply(&entry).map_err(|refused| refused.code)
    }

    fn admit(token: &str, octet: u8) -> PoolCommand {
        PoolCommand::Admit {
            token_id: token.into(),
            name: "n1".into(),
            address: [10, 77, 0, octet].into(),
            key_pin: "pin".into(),
            arch: "arm64".into(),
        }
    }

    /// Each token has the name of its pool. `n1` is in `arm`.
    fn joined() -> ClusterState {
        let mut state = ClusterState::default();
        for pool in ["arm", "gpu"] {
            let token = PoolCommand::AddToken {
                id: pool.into(),
                secret_hash: vec![1],
                host_name: None,
                expires_at_ms: 1_000,
                uses: 5,
                pool: pool.into(),
            };
            apply(&mut state, token).unwrap();
        }
        apply(&mut state, admit("arm", 1)).unwrap();
        state
    }

    #[test]
    fn the_token_decides_the_pool_until_the_node_is_removed() {
        let mut state = joined();
        assert_eq!(state.pool_of("n1"), Some("arm"));
        assert_eq!(state.pool_after_join("plain", "n1", "pin"), Ok(Some("arm")));
        assert_eq!(state.pool_after_join("plain", "n2", "other"), Ok(None));
        for octet in [1, 2] {
            let refused = apply(&mut state, admit("gpu", octet));
            assert_eq!(refused, Err(codes::POOL_TOKEN_MISMATCH));
        }
        assert_eq!(state.tokens["gpu"].uses_left, 5);

        apply(&mut state, RecordCommand::Remove { name: "n1".into() }).unwrap();
        assert_eq!(state.pool_of("n1"), None);
        apply(&mut state, admit("gpu", 1)).unwrap();
        assert_eq!(state.pool_of("n1"), Some("gpu"));
    }

    #[test]
    fn a_refused_join_places_no_node() {
        let mut state = joined();
        apply(&mut state, RecordCommand::Remove { name: "n1".into() }).unwrap();
        apply(&mut state, Command::DropToken { id: "gpu".into() }).unwrap();
        assert!(apply(&mut state, admit("gpu", 1)).is_err());
        assert_eq!(state.pool_of("n1"), None);
    }

    #[test]
    fn a_restore_takes_over_the_pools_of_its_nodes_and_tokens() {
        let backup = joined();
        for records in [backup.restorable_nodes(), BTreeMap::new()] {
            let (mut state, pool) = (ClusterState::default(), records.get("n1").map(|_| "arm"));
            apply(&mut state, RecordCommand::Restore { records }).unwrap();
            for command in backup.nodes.pools.clone().restore_commands() {
                apply(&mut state, command).unwrap();
            }
            assert_eq!(state.pool_of("n1"), pool);
            assert_eq!(state.pool_of_token("gpu"), Some("gpu"));
        }
        assert_eq!(Pools::default().restore_commands(), []);
    }
}
