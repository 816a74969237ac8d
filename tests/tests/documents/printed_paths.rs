//! Released binaries, alerts and playbooks print paths into the manual, so those pages and headings must stay.

use super::{anchors, entries, files, read, root};

/// The pages under docs that khactl 0.2.0 names. An anchor is either printed, or the section that the message relies on.
const NAMED_BY_0_2_0: &[&str] = &[
    "backup.md#ansible",
    "backup.md#setting-up",
    "bundles.md#etcd-versions",
    "certificates.md#rotating-the-kubernetes-ca",
    "certificates.md#rotating-the-service-account-key",
    "client-failover.md",
    "disaster-recovery.md#half-or-more-of-the-hosts-are-lost",
    "encryption.md#safeguards",
    "encryption.md#using-your-own-configuration",
    "errors.md",
    "fence.md",
    "install.md",
    "lease.md",
    "operations.md",
    "remote-access.md",
    "runbooks.md#khactlbackupoverdue",
    "runbooks.md#khactlbackupshippingstalled",
    "runbooks.md#khactlbalancernearlimit",
    "runbooks.md#khactlcertificateexpiring",
    "runbooks.md#khactlcomponentcrashlooping",
    "runbooks.md#khactlcomponentnotready",
    "runbooks.md#khactldrillfailed",
    "runbooks.md#khactletcdalarm",
    "runbooks.md#khactletcdnearquota",
    "runbooks.md#khactletcdnoleader",
    "runbooks.md#khactlhostdown",
    "runbooks.md#khactlleaderflapping",
    "runbooks.md#khactlnoleader",
    "runbooks.md#khactloperationstalled",
    "runbooks.md#khactlpeerunreachable",
    "runbooks.md#khactlproblem",
    "runbooks.md#khactlvipflapping",
    "runbooks.md#khactlvipnotheld",
    "security.md#recommended-settings",
    "troubleshooting.md#a-lost-quorum",
    "upgrades.md#a-failure-after-an-irreversible-step",
    "upgrades.md#going-back",
    "workers.md#api-servers-must-reach-pods",
];

#[test]
fn paths_named_by_0_2_0_resolve() {
    for target in NAMED_BY_0_2_0 {
        assert!(resolves(target), "0.2.0 names docs/{target}");
    }
    assert!(!resolves("missing.md") && !resolves("backup.md#missing"));
}

#[test]
fn paths_named_by_the_sources_resolve() {
    let mut sources = entries(&root().join("packaging/units"));
    for (directory, extension) in [("crates", "rs"), ("ansible", "yml"), ("monitoring", "yml")] {
        sources.extend(files(&root().join(directory), extension));
    }
    let mut seen = 0;
    for source in sources {
        let text = read(&source);
        let targets = text
            .split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-".contains(c))
            .filter_map(|word| word.trim_end_matches('.').strip_prefix("docs/"))
            .filter(|target| target.contains(".md"));
        for target in targets {
            seen += 1;
            assert!(resolves(target), "{}: docs/{target}", source.display());
        }
    }
    assert!(seen > 30, "only {seen} paths found");
    // Messages name this section by its title.
    assert!(resolves("repair.md#members-that-differ"));
}

fn resolves(target: &str) -> bool {
    let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
    let page = root().join("docs").join(page);
    page.is_file() && (anchor.is_empty() || anchors(&page).contains(anchor))
}
