//! Whether the kernel is recent enough. khavip reports the optional features that improve the VIP's fencing.

use khactl_errors::codes;

use super::{Finding, Level};

const CHECK: &str = "kernel";

/// 5.11 added `CLOSE_RANGE_CLOEXEC` to close_range(2), which keeps child processes from inheriting khad's descriptors.
const OLDEST: (u32, u32) = (5, 11);

/// `release` is the output of `uname -r`.
pub fn check(release: &str) -> Finding {
    match version(release) {
        Some(version) if version >= OLDEST => Finding::fine(CHECK, format!("Linux {release}")),
        _ => Finding::new(
            Level::Blocking,
            CHECK,
            codes::KERNEL_TOO_OLD,
            format!(
                "this is Linux {release}, and safe process supervision requires {}.{} or later",
                OLDEST.0, OLDEST.1
            ),
            "install a newer kernel",
        ),
    }
}

fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::super::levels_and_codes;
    use super::*;

    #[test]
    fn releases_are_read_as_distributions_write_them() {
        for release in [
            "6.1.0-28-amd64",
            "5.11.0",
            "5.14.0-503.el9.x86_64",
            "10.0-rc1",
        ] {
            assert_eq!(
                levels_and_codes(&[check(release)]),
                [(Level::Fine, "")],
                "{release}"
            );
        }
        for release in ["5.10.0-33-amd64", "4.18.0-553.el8_10.x86_64", "unknown", ""] {
            let found = check(release);
            assert!(found.finding.contains(release), "{found:?}");
            assert_eq!(levels_and_codes(&[found]), [(Level::Blocking, "KHA1150")]);
        }
    }
}
