//! Silent corruption of one etcd member, as a faulty disk causes it.

use std::fs;
use std::os::unix::fs::FileExt;

use crate::{Cluster, SOON, until};

const INTACT: &str = "original-value-0123456789";
const ALTERED: &str = "ALTERED!-value-0123456789";

impl Cluster {
    /// Stores the value that [`Self::corrupt_canary`] alters.
    #[track_caller]
    pub fn put_canary(&self) {
        self.sh("cp1", &format!("etcdctl put /test/value {INTACT}"));
    }

    /// Whether the host's own member serves the original value.
    #[track_caller]
    pub fn has_intact_canary(&self, host: &str) -> bool {
        self.canary(host) == INTACT
    }

    /// Alters the value in the database file of the host's running member.
    #[track_caller]
    pub fn corrupt_canary(&self, host: &str) {
        let root = self.host(host).root_dir().expect("a running host");
        let path = root.join("var/lib/khactl/etcd/member/snap/db");
        until(&format!("{host} serves the altered value"), SOON, || {
            let bytes = fs::read(&path).ok()?;
            let file = fs::File::options().write(true).open(&path).ok()?;
            for (offset, window) in (0..).zip(bytes.windows(INTACT.len())) {
                if window == INTACT.as_bytes() {
                    file.write_all_at(ALTERED.as_bytes(), offset).ok()?;
                }
            }
            (self.canary(host) == ALTERED).then_some(())
        });
    }

    /// Empty if the member does not answer.
    #[track_caller]
    fn canary(&self, host: &str) -> String {
        let get = "etcdctl get --consistency s --print-value-only /test/value || true";
        self.sh(host, get).trim().to_owned()
    }
}
