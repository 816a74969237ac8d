//! Parses the version numbers of etcd and Kubernetes.

/// Major, minor and patch version.
pub(crate) type Release = (u32, u32, u32);

/// Some write `v3.5.16`, some `3.5.16`.
pub(crate) fn plain(version: &str) -> &str {
    version.strip_prefix('v').unwrap_or(version)
}

pub(crate) fn numbers(version: &str) -> Option<Release> {
    let mut parts = plain(version).split(|c: char| !c.is_ascii_digit());
    let mut number = || parts.next()?.parse().ok();
    Some((number()?, number()?, number()?))
}
