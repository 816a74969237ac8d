//! Tests of host management that need root.

mod access;
mod disk;
mod etcd;
mod isolation;
mod paths;
mod users;
