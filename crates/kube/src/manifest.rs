//! Reads users' manifest files into the package that the cluster stores.

mod diff;
mod emit;
mod hook;
mod object;
mod package;
mod scalar;
mod scope;
mod size;
mod yaml;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;
use khactl_model::manifests::OBJECTS_MAX;
use serde::de::IgnoredAny;
use serde_json::Value;

pub(crate) use diff::LAST_APPLIED;
pub use diff::{diff, diff_versions};
pub use emit::to_yaml;
pub use hook::{SkippedHook, skipped_hook};
pub use object::Object;
pub(crate) use package::Lines;
use package::PLAIN_BYTES_MAX;
pub use package::{Package, PackageError, for_each_object, unpack};
pub(crate) use yaml::single_document;

/// What is wrong with a manifest. It never quotes a value, which might be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}: {message}")]
pub struct ManifestError {
    pub file: String,
    /// One-based.
    pub line: usize,
    pub message: String,
}

/// Reading stops far above a set's limit, so that the error can usually name the true number.
const ENTRIES_MAX: usize = 10 * OBJECTS_MAX;

/// A line number and an error message.
type LineError = (usize, String);

/// Collects the objects of a set, file by file.
#[derive(Debug, Default)]
pub struct Collector {
    namespace: Option<String>,
    /// Each with its file and line.
    objects: Vec<(Object, String, usize)>,
    /// Their size as JSON.
    plain_bytes: usize,
    skipped_hooks: Vec<SkippedHook>,
    warnings: Vec<ManifestError>,
    errors: Vec<ManifestError>,
}

impl Collector {
    /// `namespace` is for the objects that name none.
    pub fn new(namespace: Option<&str>) -> Self {
        Self {
            namespace: namespace
                .filter(|name| *name != "default")
                .map(str::to_owned),
            ..Self::default()
        }
    }

    /// The objects that were left out.
    pub fn skipped_hooks(&self) -> &[SkippedHook] {
        &self.skipped_hooks
    }

    /// Probable mistakes in files that are valid.
    pub fn warnings(&self) -> &[ManifestError] {
        &self.warnings
    }

    /// Reads YAML or JSON as kubectl does.
    pub fn read(&mut self, file: &str, bytes: &[u8]) {
        if self.is_full() {
            return;
        }
        let (earlier_errors, mut suspect_line) = (self.errors.len(), None);
        let read = decode(bytes).and_then(|text| {
            suspect_line = text.lines().position(has_no_break_space_at_key);
            let mut take = |line, document| self.add(file, line, document);
            // Text that begins like JSON may be YAML, so it is tried before anything is taken.
            let begins_like_json = text.trim_start().starts_with('{');
            match begins_like_json.then(|| json_documents(&text, &mut |_, _| {})) {
                Some(Ok(())) => json_documents(&text, &mut take),
                Some(Err(error)) if has_extension(Path::new(file), &["json"]) => Err(error),
                _ => yaml::documents(&text, &mut take),
            }
        });
        if let Err((line, message)) = read {
            self.add_error(file, line, message);
        }
        if let Some(index) = suspect_line {
            let hint = ManifestError {
                file: file.to_owned(),
                line: index + 1,
                message: "there is a no-break space (U+00A0) next to the key, which YAML reads as text; replace it with an ordinary space".to_owned(),
            };
            if self.errors.len() > earlier_errors {
                self.errors.insert(earlier_errors, hint);
            } else {
                self.warnings.push(hint);
            }
        }
    }

    /// Returns the objects, or all errors.
    pub fn finish(mut self) -> Result<Vec<Object>, Vec<ManifestError>> {
        let declared = std::mem::take(&mut self.objects);
        let defined: Vec<_> = declared
            .iter()
            .filter(|_| self.namespace.is_some())
            .filter_map(|(object, ..)| scope::cluster_scoped_definition(object))
            .collect();
        let mut locations: BTreeMap<[String; 4], String> = BTreeMap::new();
        let mut objects = Vec::new();
        for (object, file, line) in declared {
            let placed = match &self.namespace {
                Some(namespace) => scope::with_default(object, namespace, &defined),
                None => Ok(object),
            };
            let unique = placed.and_then(|object| {
                let identity = object.reference.identity().map(str::to_owned);
                match locations.insert(identity, format!("{file}:{line}")) {
                    Some(other) => Err(format!(
                        "{} is already declared at {other}",
                        object.reference
                    )),
                    None => Ok(object),
                }
            });
            match unique {
                Ok(object) => objects.push(object),
                Err(message) => self.add_error(&file, line, message),
            }
        }
        if self.errors.is_empty() {
            Ok(objects)
        } else {
            Err(self.errors)
        }
    }

    fn add(&mut self, file: &str, line: usize, document: Value) {
        if self.is_full() {
            return;
        }
        for object in object::flatten(document, &mut self.skipped_hooks) {
            match object {
                Ok(object) => {
                    self.plain_bytes += object.json.len();
                    self.objects.push((object, file.to_owned(), line));
                }
                Err(message) => self.add_error(file, line, message),
            }
        }
        if self.plain_bytes > PLAIN_BYTES_MAX {
            let mib = PLAIN_BYTES_MAX >> 20;
            let message = format!("the objects exceed the {mib} MiB that a set may have");
            self.add_error(file, line, message);
        } else if self.is_full() {
            let message = format!(
                "the input has more than {ENTRIES_MAX} objects, and a set may have {OBJECTS_MAX}"
            );
            self.add_error(file, line, message);
        }
    }

    fn is_full(&self) -> bool {
        self.objects.len() + self.skipped_hooks.len() + self.errors.len() > ENTRIES_MAX
            || self.plain_bytes > PLAIN_BYTES_MAX
    }

    fn add_error(&mut self, file: &str, line: usize, message: String) {
        let file = file.to_owned();
        self.errors.push(ManifestError {
            file,
            line,
            message,
        });
    }
}

/// Reads a file of one document, such as a kubeconfig, with the types that kubectl gives its scalars. An empty file is null. An error
/// has a line, and a message without values.
pub fn document(text: &str) -> Result<serde_json::Value, (usize, String)> {
    let mut found = Vec::new();
    yaml::documents(text, &mut |line, document| {
        if !document.is_null() {
            found.push((line, document));
        }
    })?;
    if let Some((line, _)) = found.get(1) {
        return Err((*line, "a second document begins here".to_owned()));
    }
    Ok(found.pop().unwrap_or_default().1)
}

/// The file itself, or the `.yaml`, `.yml` and `.json` files below a directory in the order of their paths. Hidden entries are
/// skipped. An error names the path that could not be read.
pub fn files(path: &Path) -> Result<Vec<PathBuf>, (PathBuf, std::io::Error)> {
    let mut found = Vec::new();
    if path.is_dir() {
        walk(path, &mut Vec::new(), &mut found)?;
    } else {
        found.push(path.to_owned());
    }
    Ok(found)
}

fn walk(
    directory: &Path,
    visited: &mut Vec<PathBuf>,
    found: &mut Vec<PathBuf>,
) -> Result<(), (PathBuf, std::io::Error)> {
    let failed = |error| (directory.to_owned(), error);
    // Symbolic links are followed, and may form a loop.
    let real = directory.canonicalize().map_err(failed)?;
    if visited.contains(&real) {
        return Ok(());
    }
    visited.push(real);
    let entries: Result<Vec<_>, _> = directory.read_dir().map_err(failed)?.collect();
    let mut entries = entries.map_err(failed)?;
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for path in entries.iter().map(std::fs::DirEntry::path) {
        if path.is_dir() {
            walk(&path, visited, found)?;
        } else if has_extension(&path, &["yaml", "yml", "json"]) {
            found.push(path);
        }
    }
    Ok(())
}

fn has_extension(path: &Path, known: &[&str]) -> bool {
    let extension = path.extension().unwrap_or_default();
    known
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}

/// UTF-8, or UTF-16 with a byte order mark as PowerShell writes it.
fn decode(bytes: &[u8]) -> Result<String, LineError> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if is_malformed && encoding != UTF_8 {
        return Err((1, "the file is not valid UTF-16".to_owned()));
    }
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let message = "this is not UTF-8; save the file as UTF-8".to_owned();
        return Err((line_at_end(valid.unwrap_or_default()), message));
    }
    // The YAML parser treats a NUL as the end of input, so the objects after it would be pruned.
    if let Some((before, _)) = text.split_once('\0') {
        return Err((
            line_at_end(before),
            "this is a NUL byte; save the file as UTF-8 text".to_owned(),
        ));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

/// Text that was copied from a web page often has these in the indentation or around the colon.
fn has_no_break_space_at_key(line: &str) -> bool {
    line.split_once(':').is_some_and(|(before, after)| {
        let key = before.trim_matches([' ', '-', '"', '\u{a0}']);
        (before.contains('\u{a0}') || after.starts_with('\u{a0}'))
            && key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._/".contains(c))
    })
}

fn line_at_end(text: &str) -> usize {
    1 + text.matches('\n').count()
}

/// Calls `take` with each of a sequence of JSON objects, and its line.
fn json_documents(text: &str, take: &mut impl FnMut(usize, Value)) -> Result<(), LineError> {
    let invalid = |error: serde_json::Error| (error.line(), format!("this is not JSON: {error}"));
    // The first stream only finds where a document ends, which takes no memory.
    let mut ends = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut stream = serde_json::Deserializer::from_str(text).into_iter();
    let (mut line, mut counted) = (1, 0);
    loop {
        let start = text.len() - text[stream.byte_offset()..].trim_start().len();
        line += line_at_end(&text[counted..start]) - 1;
        counted = start;
        match ends.next() {
            Some(Ok(_)) => size::check(&text[start..ends.byte_offset()], line)?,
            // The second stream's message is more exact.
            Some(Err(error)) => size::check(&text[start..], line).map_err(|_| invalid(error))?,
            None => {}
        }
        match stream.next() {
            None => return Ok(()),
            Some(document) => take(line, document.map_err(invalid)?),
        }
    }
}
