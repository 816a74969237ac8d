//! Backups, recovery, key rotation and upgrades: when they are due or allowed, and what `status` shows. Their steps are in `operation`.

pub mod backup;
pub mod copies;
pub mod keys;
pub mod people;
pub mod responders;
pub mod room;
pub mod upgrade;
