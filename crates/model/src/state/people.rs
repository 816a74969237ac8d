//! Who administers Kubernetes, and the credentials that were issued.
//!
//! Kubernetes cannot revoke a certificate. So an administrator's certificates name a group with a
//! random part, and khad binds that group for as long as the person's [`Grant`] exists.

use khactl_errors::codes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterState, Refused, User};
use crate::command::{Command, Entry};

/// The feature level of [`People`].
pub const PEOPLE_LEVEL: u32 = 7;
/// Begins the user name, the group and the binding of every administrator.
pub const ADMIN_PREFIX: &str = "khactl:admin:";
const ADMINS_MAX: usize = 500;
const KUBECONFIGS_MAX: usize = 500;
const RECORDS_PER_ENTRY: usize = 100;

/// A person is a user with remote access, or `root@HOST` on that host's Unix socket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct People {
    pub admins: Admins,
    /// Oldest first.
    pub kubeconfigs: Vec<IssuedKubeconfig>,
    /// By the user's name. An identity from before [`PEOPLE_LEVEL`] has no entry.
    pub identities: BTreeMap<String, Issuance>,
}

/// By the person's name.
pub type Admins = BTreeMap<String, Grant>;

/// One person's administrator rights in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Random, so that a later grant for the same name does not apply to earlier certificates.
    pub id: u64,
    /// When the last of its certificates expires.
    pub expires_at_ms: i64,
}

/// The public facts of a kubeconfig's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedKubeconfig {
    /// The user name that Kubernetes sees.
    pub user: String,
    /// Empty if it has none.
    pub group: String,
    /// The person who asked for it.
    pub issued_by: String,
    pub issued_at_ms: i64,
    pub expires_at_ms: i64,
    /// Identifies the CA that signed it.
    pub ca: String,
}

/// Where a user's identity comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuance {
    /// The person who added the user; empty if that is not known.
    pub added_by: String,
    /// The time of the addition or of the last renewal.
    pub at_ms: i64,
}

/// The credentials that a revocation does not end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StillValid {
    pub kubeconfigs: Vec<IssuedKubeconfig>,
    /// The users that the person has added.
    pub users: Vec<User>,
}

/// A change of [`People`]. Each is idempotent. `key_pin` is that of the remote user who asks, and
/// is checked again here, so that a request that overlaps a revocation gets nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum PeopleCommand {
    /// Makes a person an administrator. An existing grant keeps its ID.
    Grant {
        person: String,
        key_pin: Option<String>,
        grant: Grant,
    },
    /// Records a kubeconfig before it is handed out.
    Record {
        kubeconfig: IssuedKubeconfig,
        key_pin: Option<String>,
    },
    /// Extends an identity, which keeps its key.
    Renew {
        name: String,
        key_pin: String,
        expires_at_ms: i64,
    },
    /// Adds what a restore on a clean host takes over.
    Restore {
        admins: Admins,
        kubeconfigs: Vec<IssuedKubeconfig>,
    },
}

impl Grant {
    /// The group of the person's certificates, which is also the name of its binding.
    pub fn group(&self, person: &str) -> String {
        format!("{ADMIN_PREFIX}{person}:{:016x}", self.id)
    }
}

impl IssuedKubeconfig {
    /// Whether its rights come from a [`Grant`].
    pub fn is_revocable(&self) -> bool {
        self.group.starts_with(ADMIN_PREFIX)
    }

    /// Whether `other` has the same rights, and lasts longer.
    pub fn is_renewed_by(&self, other: &Self) -> bool {
        (&self.user, &self.group) == (&other.user, &other.group)
            && self.expires_at_ms < other.expires_at_ms
    }
}

impl PeopleCommand {
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a command has only text keys")
    }

    pub fn from_json(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    pub(super) fn audit_text(&self) -> Option<String> {
        match self {
            Self::Record { kubeconfig, .. } => Some(kubeconfig.audit_text()),
            Self::Renew { name, .. } => Some(format!("renew the identity of user {name}")),
            Self::Grant { .. } | Self::Restore { .. } => None,
        }
    }
}

impl IssuedKubeconfig {
    /// Its entry in the audit trail.
    pub fn audit_text(&self) -> String {
        let Self { user, group, .. } = self;
        if group.is_empty() || self.is_revocable() {
            format!("issue a kubeconfig for {user}")
        } else {
            format!("issue a kubeconfig for {user} in group {group}")
        }
    }
}

impl From<PeopleCommand> for Command {
    fn from(command: PeopleCommand) -> Self {
        Self::People(command)
    }
}

impl People {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the person is root on a member. No user can have such a name.
    pub fn is_root(person: &str) -> bool {
        person.starts_with("root@")
    }

    /// The group of an administrator.
    pub fn group_of(&self, person: &str) -> Option<String> {
        Some(self.admins.get(person)?.group(person))
    }

    /// The groups that must be bound.
    pub fn groups(&self) -> BTreeSet<String> {
        let admins = self.admins.iter();
        admins.map(|(person, grant)| grant.group(person)).collect()
    }

    /// Replaces the grants, and forgets the kubeconfigs of those that have ended.
    pub fn set_admins(&mut self, admins: Admins) {
        self.admins = admins;
        let groups = self.groups();
        self.kubeconfigs
            .retain(|it| !it.is_revocable() || groups.contains(&it.group));
    }

    /// The commands that recreate the grants and the kubeconfigs in a new log.
    pub fn restore_commands(self) -> Vec<Command> {
        let admins = (!self.admins.is_empty()).then(|| (self.admins, Vec::new()));
        let chunks = self.kubeconfigs.chunks(RECORDS_PER_ENTRY);
        let records = chunks.map(|chunk| (Admins::new(), chunk.to_vec()));
        let parts = admins.into_iter().chain(records);
        parts
            .map(|(admins, kubeconfigs)| {
                Command::People(PeopleCommand::Restore {
                    admins,
                    kubeconfigs,
                })
            })
            .collect()
    }

    /// Returns whether the person was an administrator.
    pub(super) fn revoke(&mut self, person: &str) -> bool {
        self.identities.remove(person);
        let mut admins = std::mem::take(&mut self.admins);
        let was_admin = admins.remove(person).is_some();
        self.set_admins(admins);
        was_admin
    }

    fn grant(&mut self, person: &str, grant: Grant) -> Result<(), Refused> {
        if !self.admins.contains_key(person) && self.admins.len() >= ADMINS_MAX {
            return Err(Refused::new(
                codes::TOO_MANY_USERS,
                format!("{ADMINS_MAX} people already have an administrator's kubeconfig"),
                "see `khactl kubeconfig --list`, and revoke those who no longer need one",
            ));
        }
        let known = self.admins.entry(person.to_owned()).or_insert(grant);
        known.expires_at_ms = known.expires_at_ms.max(grant.expires_at_ms);
        Ok(())
    }

    fn record(&mut self, new: &IssuedKubeconfig) -> Result<(), Refused> {
        if new.is_revocable() {
            let grant = self.admins.get_mut(&new.issued_by);
            let grant = grant.filter(|grant| grant.group(&new.issued_by) == new.group);
            let grant = grant.ok_or_else(|| revoked(&new.issued_by))?;
            grant.expires_at_ms = grant.expires_at_ms.max(new.expires_at_ms);
        }
        // Unlike the entry's time, this one follows the clocks of the majority.
        let now_ms = new.issued_at_ms;
        self.admins.retain(|_, grant| now_ms < grant.expires_at_ms);
        self.kubeconfigs.retain(|it| now_ms < it.expires_at_ms);
        self.add(new);
        Ok(())
    }

    /// A full list loses a kubeconfig that has been renewed, or else the one that expires first.
    fn add(&mut self, new: &IssuedKubeconfig) {
        let all = &mut self.kubeconfigs;
        if !all.contains(new) {
            all.push(new.clone());
        }
        if all.len() > KUBECONFIGS_MAX {
            let rank = |at: &usize| {
                let is_renewed = all.iter().any(|other| all[*at].is_renewed_by(other));
                (!is_renewed, all[*at].expires_at_ms)
            };
            let dropped = (0..all.len()).min_by_key(rank).unwrap_or_default();
            all.remove(dropped);
        }
    }
}

fn revoked(person: &str) -> Refused {
    Refused::new(
        codes::PERMISSION_DENIED,
        format!("the access of {person} has just ended"),
        "ask an admin to run `khactl user add`",
    )
}

impl ClusterState {
    pub(super) fn change_people(
        &mut self,
        command: &PeopleCommand,
        at_ms: i64,
    ) -> Result<u64, Refused> {
        let check = |name: &str, key_pin: Option<&String>| match key_pin {
            Some(pin) if self.role_of(name, pin, at_ms).is_none() => Err(revoked(name)),
            _ => Ok(()),
        };
        match command {
            PeopleCommand::Grant {
                person,
                key_pin,
                grant,
            } => {
                check(person, key_pin.as_ref())?;
                self.people.grant(person, *grant)?;
            }
            PeopleCommand::Record {
                kubeconfig,
                key_pin,
            } => {
                check(&kubeconfig.issued_by, key_pin.as_ref())?;
                self.people.record(kubeconfig)?;
            }
            PeopleCommand::Renew {
                name,
                key_pin,
                expires_at_ms,
            } => {
                check(name, Some(key_pin))?;
                if let Some(user) = self.users.get_mut(name) {
                    user.expires_at_ms = user.expires_at_ms.max(*expires_at_ms);
                }
                let issuance = self.people.identities.entry(name.clone()).or_default();
                issuance.at_ms = at_ms;
            }
            PeopleCommand::Restore {
                admins,
                kubeconfigs,
            } => {
                self.people.admins.extend(admins.clone());
                for kubeconfig in kubeconfigs {
                    self.people.add(kubeconfig);
                }
            }
        }
        Ok(0)
    }

    /// Notes who has added a user, and when. It does nothing at a level that older agents share.
    pub(super) fn note_issuance(&mut self, name: &str, entry: &Entry) {
        if self.feature_level < PEOPLE_LEVEL {
            return;
        }
        // An actor is `NAME@HOST`.
        let added_by = match entry.actor.rsplit_once('@') {
            Some((user, _)) if !People::is_root(&entry.actor) => user,
            _ => &entry.actor,
        };
        let issuance = Issuance {
            added_by: added_by.to_owned(),
            at_ms: entry.at_ms,
        };
        let identities = &mut self.people.identities;
        identities.insert(name.to_owned(), issuance);
        identities.retain(|name, _| self.users.contains_key(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::UserRole;

    fn apply(state: &mut ClusterState, command: Command) -> Result<(), &'static str> {
        let entry = Entry {
            actor: "eve@example.test@cp1".into(),
            at_ms: 1,
            command,
        };
        state.apply(&entry).map(drop).map_err(|it| it.code)
    }

    fn add_ada(state: &mut ClusterState, key_pin: &str) {
        state.feature_level = PEOPLE_LEVEL;
        let user = User {
            name: "ada".into(),
            role: UserRole::Admin,
            key_pin: key_pin.into(),
            expires_at_ms: 100,
        };
        apply(state, Command::AddUser(user)).unwrap();
    }

    fn grant(id: u64, key_pin: &str) -> Command {
        Command::People(PeopleCommand::Grant {
            person: "ada".into(),
            key_pin: Some(key_pin.into()),
            grant: Grant {
                id,
                expires_at_ms: 50,
            },
        })
    }

    fn record(user: &str, group: &str, issued_at_ms: i64, expires_at_ms: i64) -> Command {
        Command::People(PeopleCommand::Record {
            kubeconfig: IssuedKubeconfig {
                user: user.into(),
                group: group.into(),
                issued_by: "ada".into(),
                issued_at_ms,
                expires_at_ms,
                ca: String::new(),
            },
            key_pin: None,
        })
    }

    fn revoke_ada() -> Command {
        Command::RevokeUser { name: "ada".into() }
    }

    #[test]
    fn a_name_that_returns_does_not_revive_its_certificates() {
        let state = &mut ClusterState::default();
        add_ada(state, "first");
        apply(state, grant(1, "first")).unwrap();
        apply(state, grant(2, "first")).unwrap();
        let old = state.people.group_of("ada").unwrap();
        assert_eq!(old, "khactl:admin:ada:0000000000000001");
        apply(state, record("a", &old, 1, 900)).unwrap();
        apply(state, revoke_ada()).unwrap();
        assert!(state.people.is_empty());

        // Requests that began before the revocation.
        assert_eq!(apply(state, grant(3, "first")), Err("KHA0401"));
        add_ada(state, "second");
        apply(state, grant(4, "second")).unwrap();
        assert_eq!(apply(state, record("a", &old, 1, 900)), Err("KHA0401"));
        assert!(!state.people.groups().contains(&old));
    }

    #[test]
    fn a_grant_lasts_as_long_as_its_certificates_and_is_revoked_without_an_identity() {
        let state = &mut ClusterState::default();
        add_ada(state, "key");
        apply(state, grant(1, "key")).unwrap();
        let group = state.people.group_of("ada").unwrap();
        apply(state, record("a", &group, 1, 900)).unwrap();
        apply(state, record("a", &group, 2, 3)).unwrap();
        apply(state, record("bob", "", 899, 2_000)).unwrap();
        assert_eq!(state.people.kubeconfigs.len(), 2);

        let mut restored = ClusterState::default();
        for command in state.people.clone().restore_commands() {
            apply(&mut restored, command).unwrap();
        }
        assert_eq!(restored.people.kubeconfigs, state.people.kubeconfigs);
        apply(&mut restored, revoke_ada()).unwrap();
        assert_eq!(restored.people.kubeconfigs.len(), 1);
        assert_eq!(apply(&mut restored, revoke_ada()), Err("KHA2803"));

        apply(state, record("bob", "", 900, 2_000)).unwrap();
        assert!(state.people.admins.is_empty());
    }

    #[test]
    fn a_full_list_first_loses_what_has_been_renewed() {
        let state = &mut ClusterState::default();
        apply(state, record("bob", "", 1, 10)).unwrap();
        for expires_at_ms in 100..700 {
            apply(state, record("ci", "", 1, expires_at_ms)).unwrap();
        }
        let listed = &state.people.kubeconfigs;
        assert_eq!((listed.len(), &*listed[0].user), (KUBECONFIGS_MAX, "bob"));
        assert_eq!(listed[KUBECONFIGS_MAX - 1].expires_at_ms, 699);
    }

    #[test]
    fn only_the_holder_of_the_key_renews_an_identity() {
        let state = &mut ClusterState::default();
        add_ada(state, "key");
        let renew = |key_pin: &str| {
            Command::People(PeopleCommand::Renew {
                name: "ada".into(),
                key_pin: key_pin.into(),
                expires_at_ms: 200,
            })
        };
        assert_eq!(apply(state, renew("other")), Err("KHA0401"));
        apply(state, renew("key")).unwrap();
        assert_eq!(state.role_of("ada", "key", 199), Some(UserRole::Admin));
        assert_eq!(state.people.identities["ada"].added_by, "eve@example.test");
    }
}
