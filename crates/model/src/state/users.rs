//! The users that may call the agents remotely. A certificate alone grants nothing: its key must be listed here.

use khactl_errors::codes;
use serde::{Deserialize, Serialize};

use super::{ClusterState, Refused};

const USERS_MAX: usize = 200;

/// Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// Reads the status, events and metrics.
    Reader,
    /// Also restarts, repairs and reads logs.
    Operator,
    /// Also obtains credentials and changes what hosts execute.
    Admin,
}

impl UserRole {
    /// Its name in the log and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    /// The role of that name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Reader, Self::Operator, Self::Admin]
            .into_iter()
            .find(|role| role.as_str() == name)
    }
}

/// One identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The certificate's common name.
    pub name: String,
    /// What the user may do.
    pub role: UserRole,
    /// SHA-256 of the public key, in hexadecimal.
    pub key_pin: String,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: i64,
}

impl ClusterState {
    /// The role of the holder of that key; `None` if the user is unknown, revoked or expired.
    pub fn role_of(&self, name: &str, key_pin: &str, now_ms: i64) -> Option<UserRole> {
        let user = self.users.get(name)?;
        (user.key_pin == key_pin && now_ms < user.expires_at_ms).then_some(user.role)
    }

    pub(super) fn add_user(&mut self, user: &User, now_ms: i64) -> Result<u64, Refused> {
        let valid = |known: &User| now_ms < known.expires_at_ms;
        if self
            .users
            .get(&user.name)
            .is_some_and(|known| valid(known) && known != user)
        {
            let advice = format!(
                "use another name, run `khactl user renew` as that user, or run \
                 `khactl user revoke {}` first",
                user.name
            );
            return Err(Refused::new(
                codes::USER_EXISTS,
                format!("user {} already exists", user.name),
                advice,
            ));
        }
        if self.users.values().filter(|known| valid(known)).count() >= USERS_MAX {
            return Err(Refused::new(
                codes::TOO_MANY_USERS,
                format!("the cluster already has {USERS_MAX} users"),
                "revoke those that are no longer needed",
            ));
        }
        self.users.retain(|_, known| valid(known));
        self.users.insert(user.name.clone(), user.clone());
        Ok(0)
    }

    pub(super) fn revoke_user(&mut self, name: &str) -> Result<u64, Refused> {
        let was_admin = self.people.revoke(name);
        if self.users.remove(name).is_some() || was_admin {
            return Ok(0);
        }
        Err(Refused::new(
            codes::USER_NOT_FOUND,
            format!("there is no user {name}"),
            "see `khactl user list` and `khactl kubeconfig --list`; to end the access of a \
             kubeconfig from `--user`, delete its role bindings",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ann(key_pin: &str, expires_at_ms: i64) -> User {
        User {
            name: "ann".into(),
            role: UserRole::Operator,
            key_pin: key_pin.into(),
            expires_at_ms,
        }
    }

    #[test]
    fn access_ends_with_expiry_or_revocation_and_does_not_return_with_the_name() {
        let mut state = ClusterState::default();
        state.add_user(&ann("first", 100), 0).unwrap();
        assert_eq!(state.role_of("ann", "first", 99), Some(UserRole::Operator));
        assert_eq!(state.role_of("ann", "first", 100), None);
        assert_eq!(
            state.add_user(&ann("second", 200), 50).unwrap_err().code,
            "KHA2801"
        );
        state.revoke_user("ann").unwrap();
        assert_eq!(state.revoke_user("ann").unwrap_err().code, "KHA2803");
        state.add_user(&ann("second", 200), 50).unwrap();
        assert_eq!(state.role_of("ann", "first", 60), None);
        state.add_user(&ann("third", 300), 200).unwrap();
    }
}
