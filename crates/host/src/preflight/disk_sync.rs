//! Measures the sync latency of small writes, which etcd's WAL and the agent's log incur before every response.

use khactl_model::preflight::SyncFacts;
use khactl_sys::clock;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use crate::error::HostError;
use crate::offload::offload;

/// The average size of an etcd WAL write, according to etcd's guide.
const BLOCK_BYTES: usize = 2_300;
/// Enough samples for a 99th percentile.
const WRITES: usize = 200;
/// Stops the measurement early on a slow disk, because the operator is waiting.
const TIME_LIMIT: Duration = Duration::from_secs(2);
/// The minimum for a meaningful result.
const WRITES_MIN: usize = 20;
/// statfs(2), TMPFS_MAGIC.
const TMPFS: i64 = 0x0102_1994;

/// Times up to 200 writes in `directory` or its nearest existing ancestor. Takes at most two seconds if each write takes under 100 ms.
/// The file is unlinked first, so a crash leaves nothing behind.
pub async fn disk_sync(directory: &Path) -> Result<SyncFacts, HostError> {
    let directory = directory.to_owned();
    offload(move || measure(&directory)).await
}

fn measure(directory: &Path) -> Result<SyncFacts, HostError> {
    let directory = directory
        .ancestors()
        .find(|directory| directory.is_dir())
        .unwrap_or(Path::new("/"));
    let path = directory.join(format!(".khactl-sync-{}", std::process::id()));
    // May be left by a khad with the same PID that was killed between the next two calls.
    let _ = fs::remove_file(&path);
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .map_err(HostError::write(&path))?;
    // The kernel frees an unlinked file when its last descriptor closes.
    fs::remove_file(&path).map_err(HostError::write(&path))?;
    let volatile = rustix::fs::fstatfs(&file).is_ok_and(|found| found.f_type == TMPFS);
    let block = [0x5a; BLOCK_BYTES];
    let mut times = Vec::with_capacity(WRITES);
    let start = clock::monotonic();
    while times.len() < WRITES {
        let before = clock::monotonic();
        if times.len() >= WRITES_MIN && before.saturating_sub(start) > TIME_LIMIT {
            break;
        }
        file.write_all(&block).map_err(HostError::write(&path))?;
        file.sync_data().map_err(HostError::write(&path))?;
        times.push(clock::monotonic().saturating_sub(before));
    }
    Ok(facts(directory, volatile, times))
}

fn facts(directory: &Path, volatile: bool, mut times: Vec<Duration>) -> SyncFacts {
    times.sort_unstable();
    let percentile = |part: usize| {
        let rank = (times.len() * part).div_ceil(100);
        let time = times.get(rank.saturating_sub(1)).copied();
        u64::try_from(time.unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
    };
    SyncFacts {
        directory: directory.display().to_string(),
        volatile,
        writes: u32::try_from(times.len()).unwrap_or(u32::MAX),
        p50_us: percentile(50),
        p99_us: percentile(99),
        max_us: percentile(100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writes_are_measured_and_leave_nothing_behind() {
        let data = tempfile::tempdir().unwrap();
        let found = disk_sync(&data.path().join("not/yet")).await.unwrap();
        assert_eq!(found.directory, data.path().display().to_string());
        assert!(found.writes >= 20, "{found:?}");
        assert!(found.p50_us <= found.p99_us && found.p99_us <= found.max_us);
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
    }

    #[test]
    fn p99_excludes_the_slowest_percent() {
        let times = |slow: u64| {
            let quick = (1..=200 - slow).map(Duration::from_micros);
            let slow = (0..slow).map(|_| Duration::from_secs(1));
            facts(Path::new("/data"), false, slow.chain(quick).collect())
        };
        assert_eq!((times(2).p50_us, times(2).p99_us), (100, 198));
        assert_eq!((times(3).p99_us, times(3).max_us), (1_000_000, 1_000_000));
        assert_eq!(facts(Path::new("/"), false, Vec::new()).p99_us, 0);
    }
}
