//! Reads the use of the resources that the kernel limits.

use std::fs;
use std::path::Path;

use khactl_model::status::diagnosis::Usage;

use crate::offload::offload;

/// What the host, or one of these named processes, is running out of. A figure that cannot be read is left out.
pub async fn exhausted(processes: Vec<(&'static str, u32)>) -> Vec<Usage> {
    offload(move || exhausted_in(Path::new("/proc"), &processes)).await
}

/// The number after `label`, on the first line that begins with it.
pub(crate) fn number(text: &str, label: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

fn exhausted_in(root: &Path, processes: &[(&str, u32)]) -> Vec<Usage> {
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let sysctl = |name: &str| number(&read(&format!("sys/{name}")), "");
    let meminfo = read("meminfo");
    let mib = |label: &str| number(&meminfo, label).map(|kib| kib / 1024);
    let memory = mib("MemTotal:")
        .zip(mib("MemAvailable:"))
        .map(|(total, free)| total.saturating_sub(free));
    let threads = read("loadavg")
        .split_once('/')
        .and_then(|(_, rest)| number(rest, ""));
    let of_host = [
        (Usage::MEMORY, memory, mib("MemTotal:")),
        (Usage::FILES, sysctl("fs/file-nr"), sysctl("fs/file-max")),
        (
            Usage::PIDS,
            threads,
            sysctl("kernel/pid_max").min(sysctl("kernel/threads-max")),
        ),
        (
            Usage::CONNTRACK,
            sysctl("net/netfilter/nf_conntrack_count"),
            sysctl("net/netfilter/nf_conntrack_max"),
        ),
    ];
    let of_processes = processes.iter().filter_map(|(name, pid)| {
        let limit = number(&read(&format!("{pid}/limits")), "Max open files")?;
        // The size of the table is an upper bound, and much cheaper to read than its entries.
        let size = number(&read(&format!("{pid}/status")), "FDSize:")?;
        if_exhausted(Usage::FILES, name, size, limit)?;
        let open = fs::read_dir(root.join(format!("{pid}/fd"))).ok()?.count();
        if_exhausted(Usage::FILES, name, u64::try_from(open).ok()?, limit)
    });
    of_host
        .into_iter()
        .filter_map(|(resource, used, limit)| if_exhausted(resource, "", used?, limit?))
        .chain(of_processes)
        .collect()
}

fn if_exhausted(resource: &str, process: &str, used: u64, limit: u64) -> Option<Usage> {
    let usage = Usage {
        resource: resource.to_owned(),
        process: process.to_owned(),
        used,
        limit,
    };
    usage.is_exhausted().then_some(usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_figure_or_a_limit_of_zero_is_not_exhaustion() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("meminfo", "MemTotal: 4194304 kB\nMemAvailable: 20480 kB\n"),
            ("loadavg", "0.10 0.20 0.30 2/32000 77\n"),
            ("sys/kernel/pid_max", "32768\n"),
            ("sys/kernel/threads-max", "99999\n"),
            ("sys/fs/file-nr", "900\t0\t900\n"),
            ("sys/net/netfilter/nf_conntrack_count", "5\n"),
            ("sys/net/netfilter/nf_conntrack_max", "0\n"),
            ("7/limits", "Max open files  64  64  files\n"),
            ("7/status", "FDSize:\t64\n"),
            ("7/fd/0", ""),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let used = || -> Vec<u64> {
            let found = exhausted_in(root.path(), &[("etcd", 7), ("khavip", 8)]);
            found.iter().map(|usage| usage.used).collect()
        };
        assert_eq!(used(), [4_076, 32_000]);
        for fd in 1..64 {
            fs::write(root.path().join(format!("7/fd/{fd}")), "").unwrap();
        }
        assert_eq!(used(), [4_076, 32_000, 64]);
    }
}
