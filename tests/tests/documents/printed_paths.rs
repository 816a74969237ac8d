//! Programs, alerts and playbooks print paths into the manual. Those pages and headings must exist.

use super::{anchors, entries, files, read, root};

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
    assert!(resolves("recovering/repair.md#members-that-differ"));
    assert!(!resolves("missing.md") && !resolves("recovering/repair.md#missing"));
}

fn resolves(target: &str) -> bool {
    let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
    let page = root().join("docs").join(page);
    page.is_file() && (anchor.is_empty() || anchors(&page).contains(anchor))
}
