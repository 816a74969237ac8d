//! The user's contexts: names for the endpoints and the identity of each cluster.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use khactl_errors::{chain, codes};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::user_files;

#[cfg(test)]
mod released_tests;

/// The content of `contexts.yaml`. An unknown field is an error, because the next change would drop it.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Contexts {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub(crate) endpoints: Vec<String>,
    /// An absolute path. The key is not copied, so removing a context loses nothing.
    pub(crate) identity: PathBuf,
}

impl Contexts {
    /// There are none without a file, or without a home directory.
    pub(crate) fn load() -> Result<Self, Failure> {
        path().map_or_else(|| Ok(Self::default()), |path| Self::read(&path))
    }

    /// Changes the file, one command at a time.
    pub(crate) fn update<T>(
        change: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let failed = |cause: String| {
            let advice = "check that ~/.config/khactl is writable, or set XDG_CONFIG_HOME; nothing was changed";
            Failure::new(codes::CONTEXTS_UNUSABLE, "save the contexts", cause, advice)
        };
        let path = path().ok_or_else(|| failed("there is no home directory".to_owned()))?;
        let unwritable =
            |error: &dyn std::error::Error| failed(format!("{}: {}", path.display(), chain(error)));
        let directory = user_files::parent(&path);
        let _locked = user_files::create_directory(directory)
            .and_then(|()| File::open(directory))
            .and_then(|opened| opened.lock().map(|()| opened))
            .map_err(|error| unwritable(&error))?;
        let mut all = Self::read(&path)?;
        let result = change(&mut all)?;
        let text = serde_saphyr::to_string(&all).map_err(|error| unwritable(&error))?;
        user_files::replace(&path, &text).map_err(|error| unwritable(&error))?;
        Ok(result)
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            let advice = if known.is_empty() {
                "add it with `khactl context add`; each user has separate contexts, and sudo uses root's".to_owned()
            } else {
                format!("use one of {}", known.join(", "))
            };
            let cause = format!("there is no context {name:?}");
            Failure::new(codes::CONTEXT_NOT_FOUND, "choose a context", cause, advice)
        })
    }

    fn read(path: &Path) -> Result<Self, Failure> {
        let unusable = |cause: &dyn Display| {
            Failure::new(
                codes::CONTEXTS_UNUSABLE,
                format!("read {}", path.display()),
                cause,
                "correct the file, or move it away and add the contexts again with `khactl context add`",
            )
        };
        let text = user_files::read(path).map_err(|error| unusable(&chain(&error)))?;
        Self::parse(&text).map_err(|cause| unusable(&cause))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let read: Option<Self> =
            serde_saphyr::from_str(text).map_err(|error| error.without_snippet().to_string())?;
        let read = read.unwrap_or_default();
        for (name, context) in &read.contexts {
            if context.endpoints.is_empty() || !context.identity.is_absolute() {
                return Err(format!(
                    "context {name:?} needs an endpoint, and an absolute path for its identity"
                ));
            }
        }
        Ok(read)
    }
}

fn path() -> Option<PathBuf> {
    Some(user_files::directory("XDG_CONFIG_HOME", ".config")?.join("contexts.yaml"))
}

/// Whether a shell, a table and YAML all take the text for one word.
pub(crate) fn is_plain_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text_and_a_mistake_is_refused() {
        for name in ["prod", "no", "007", "1e3", "null"] {
            let context = Context {
                endpoints: vec!["[fd00::11]:9443".to_owned()],
                identity: "/home/a b/#1.pem".into(),
            };
            let all = Contexts {
                current: Some(name.to_owned()),
                contexts: [(name.to_owned(), context.clone())].into(),
            };
            let read = Contexts::parse(&serde_saphyr::to_string(&all).unwrap()).unwrap();
            assert_eq!(read.get(&read.current.clone().unwrap()), Ok(&context));
        }
        for empty in ["", "# nothing\n", "---\n"] {
            assert!(Contexts::parse(empty).unwrap().contexts.is_empty());
        }
        for (text, named) in [
            ("curent: a", "curent"),
            ("contexts: {a: {endpoints: [], identity: /a}}", "endpoint"),
            ("contexts: {a: {endpoints: [b], identity: ~/a}}", "absolute"),
        ] {
            let cause = Contexts::parse(text).unwrap_err();
            assert!(cause.contains(named), "{cause}");
        }
    }
}
