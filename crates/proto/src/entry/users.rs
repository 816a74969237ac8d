//! The log entry that adds a user.

use khactl_model::state::{User, UserRole};

use super::error::{EntryError, field};
use crate::v1;

pub(super) fn encode(user: User) -> v1::AddUser {
    v1::AddUser {
        name: user.name,
        role: user.role.as_str().to_owned(),
        key_pin: user.key_pin,
        expires_at_ms: user.expires_at_ms,
    }
}

pub(super) fn decode(user: v1::AddUser) -> Result<User, EntryError> {
    Ok(User {
        role: field("role", &user.role, UserRole::parse(&user.role))?,
        name: user.name,
        key_pin: user.key_pin,
        expires_at_ms: user.expires_at_ms,
    })
}
