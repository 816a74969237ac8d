//! Planning seen from outside: properties over every component, and whole joins against hosts
//! that only pretend.

mod arguments;
mod backup;
mod clean_restore;
mod commands;
mod conflicts;
mod ending;
mod engine;
mod etcd_data;
mod events;
mod external;
mod fake;
mod feeding;
mod joining;
mod keys;
mod lifecycle;
mod maintenance;
mod membership;
mod needs;
mod operations;
mod placing;
mod reconfiguring;
mod recovering;
mod removal;
mod repair;
mod restoring;
mod rolling;
mod rotating;
mod steadiness;
mod turns;
mod upgrading;
