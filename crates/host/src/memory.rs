//! The size of the host's memory.

/// The memory that ordinary processes can use, in MiB: all but the huge pages.
pub fn total_mib() -> Option<u64> {
    parse(&std::fs::read_to_string("/proc/meminfo").ok()?)
}

fn parse(meminfo: &str) -> Option<u64> {
    let kib = |name: &str| {
        let value = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    Some(kib("MemTotal:")?.saturating_sub(kib("Hugetlb:").unwrap_or(0)) / 1024)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn huge_pages_do_not_count() {
        assert_eq!(parse("MemTotal:  4194304 kB\nMemFree: 1 kB\n"), Some(4096));
        assert_eq!(
            parse("MemTotal: 4194304 kB\nHugetlb: 3145728 kB\n"),
            Some(1024)
        );
        assert_eq!(parse("MemTotal: many\n"), None);
    }
}
