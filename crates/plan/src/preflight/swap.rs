//! Whether the memory of components may be moved to a disk.

use khactl_errors::codes;
use khactl_model::preflight::SwapArea;

use super::{Finding, Level};

const CHECK: &str = "swap";

/// Checks the active swap areas. zram is in memory, and does not count.
pub fn check(areas: &[SwapArea]) -> Finding {
    let on_disk: Vec<&SwapArea> = areas
        .iter()
        .filter(|area| !area.name.starts_with("/dev/zram"))
        .collect();
    if on_disk.is_empty() {
        return Finding::fine(CHECK, "no swap on disk");
    }
    let shown: Vec<String> = on_disk
        .iter()
        .map(|area| format!("{} ({} MiB)", area.name, area.kib >> 10))
        .collect();
    Finding::new(
        Level::Warning,
        CHECK,
        codes::SWAP_ENABLED,
        format!(
            "swap is on: {}; under memory pressure, etcd and the API server stall and appear to be down (khavip's own memory is locked)",
            shown.join(", ")
        ),
        "run `swapoff -a`, and remove the swap entries from /etc/fstab",
    )
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    fn area(name: &str) -> SwapArea {
        SwapArea {
            name: name.to_owned(),
            kib: 2 << 20,
        }
    }

    #[test]
    fn an_area_on_a_disk_is_named_with_its_size() {
        let found = check(&[area("/dev/zram0"), area("/swapfile")]);
        assert!(
            found.finding.contains("/swapfile (2048 MiB)") && !found.finding.contains("zram"),
            "{}",
            found.finding
        );
        assert_eq!(levels_and_codes(&[found]), [(Level::Warning, "KHA1122")]);
    }

    #[test]
    fn none_and_compressed_memory_are_fine() {
        for areas in [vec![], vec![area("/dev/zram0")]] {
            assert_eq!(levels_and_codes(&[check(&areas)]), [(Level::Fine, "")]);
        }
    }
}
