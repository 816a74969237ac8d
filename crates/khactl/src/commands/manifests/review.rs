//! Asks before objects leave a set. It compares stored names, so it works while the API is down.

use std::collections::BTreeSet;

use khactl_errors::codes;
use khactl_model::manifests::{ObjectRef, RESERVED_PREFIX};

use super::{APPLY, DELETE, list};
use crate::commands::confirmation::{confirm_final, require_person};
use crate::connection::Agent;
use crate::failure::Failure;
use crate::output::Output;

const OBJECTS_SHOWN: usize = 20;

/// Asks if the set declares an object that `next` lacks. Returns the revision that was reviewed.
pub(super) async fn apply(
    agent: &Agent,
    name: &str,
    next: &[ObjectRef],
    output: Output,
) -> Result<u64, Failure> {
    let (revision, present) = declared(agent, APPLY, name).await?;
    if let Some(what) = removals(name, &present, next) {
        require_person(output, APPLY, &what)?;
        confirm_final(agent, APPLY, &what, name).await?;
    }
    Ok(revision)
}

/// Asks unless there is no such set, or its deletion has already begun.
pub(super) async fn delete(agent: &Agent, name: &str, output: Output) -> Result<(), Failure> {
    if declared(agent, DELETE, name).await?.1.is_empty() {
        return Ok(());
    }
    let what = format!("This deletes the objects of the set {name}");
    require_person(output, DELETE, &what)?;
    confirm_final(agent, DELETE, &what, name).await
}

/// The set's revision and objects. There are none for a name that the agent is going to refuse.
async fn declared(
    agent: &Agent,
    context: &str,
    name: &str,
) -> Result<(u64, Vec<ObjectRef>), Failure> {
    let sets = match list(agent, name).await {
        Err(failure) if failure.code == codes::SET_NOT_FOUND => Vec::new(),
        outcome => outcome.map_err(|failure| failure.with_context(context))?,
    };
    let mut sets = sets.into_iter();
    let set = sets.find(|set| set.name == name && !name.starts_with(RESERVED_PREFIX));
    Ok(set.map_or_else(Default::default, |set| {
        // The objects that have already left the set come last.
        let objects = set.objects.into_iter().take(set.desired);
        (set.revision, objects.map(|it| it.object).collect())
    }))
}

/// Describes the objects that would leave the set. `None` if there are none.
fn removals(name: &str, present: &[ObjectRef], next: &[ObjectRef]) -> Option<String> {
    let old: BTreeSet<_> = present.iter().map(ObjectRef::identity).collect();
    let new: BTreeSet<_> = next.iter().map(ObjectRef::identity).collect();
    let leaving = present.iter().filter(|it| !new.contains(&it.identity()));
    let leaving: Vec<_> = leaving.collect();
    if leaving.is_empty() {
        return None;
    }
    let mut lines = vec![format!(
        "This removes objects from the set {name}, and khactl then prunes them:"
    )];
    for object in leaving.iter().take(OBJECTS_SHOWN) {
        let successor = next.iter().find(|it| {
            (it.group(), &it.kind, &it.name) == (object.group(), &object.kind, &object.name)
                && !old.contains(&it.identity())
        });
        lines.push(match successor {
            Some(moved) => format!(
                "  {object} would be created anew in the namespace {}; to keep it, pass `-n {}`",
                moved.effective_namespace(),
                object.effective_namespace()
            ),
            None => format!("  {object}"),
        });
    }
    if leaving.len() > OBJECTS_SHOWN {
        lines.push(format!("  and {} more", leaving.len() - OBJECTS_SHOWN));
    }
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `NAMESPACE/NAME`.
    fn secrets(words: &str) -> Vec<ObjectRef> {
        let names = words.split_whitespace().filter_map(|it| it.split_once('/'));
        let objects = names.map(|(namespace, name)| ObjectRef {
            api_version: "v1".to_owned(),
            kind: "Secret".to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        });
        objects.collect()
    }

    #[test]
    fn only_objects_that_leave_the_set_are_named() {
        let moved = "  Secret shop/a would be created anew in the namespace default; \
                     to keep it, pass `-n shop`";
        for (present, next, named) in [
            ("", "/a", None),
            ("/a", "default/a shop/a /b", None),
            ("/a /b", "/a", Some("  Secret b")),
            ("shop/a", "/a", Some(moved)),
            ("shop/a /a", "/a", Some("  Secret shop/a")),
        ] {
            let found = removals("app", &secrets(present), &secrets(next));
            let objects = found.as_deref().and_then(|it| it.split_once('\n'));
            assert_eq!(objects.map(|it| it.1), named, "{present} -> {next}");
        }
    }

    #[test]
    fn another_api_version_is_the_same_object() {
        let mut next = secrets("/a");
        next[0].api_version = "v2".to_owned();
        assert_eq!(removals("app", &secrets("/a"), &next), None);
    }
}
