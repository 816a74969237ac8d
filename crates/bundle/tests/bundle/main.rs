//! Bundles from a release site to a host's store, over real sockets and on a real disk.

mod binaries;
mod creating;
mod front;
mod importing;
mod installing;
mod newest;
mod nodes;
mod proxy;
mod secure;
mod upstream;
