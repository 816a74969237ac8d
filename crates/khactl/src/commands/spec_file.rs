//! The spec's file, sent as it is: the agent judges it.

use std::path::Path;

use crate::commands::input;
use crate::failure::{Failure, chain};

/// Far more than a spec needs; guards against a wrong file name.
const BYTES_MAX: u64 = 1 << 20;

/// The file's text and its name for messages. `-` is standard input.
pub(super) fn read(path: &Path) -> Result<(String, String), Failure> {
    if path == Path::new("-") {
        let text = input::text(path).map_err(|failure| {
            Failure::new(
                "KHA0903",
                "read the spec from standard input",
                failure.wrong,
                "pipe a spec into the command, or pass a file name to -f",
            )
        })?;
        return Ok((text, "<stdin>".to_owned()));
    }
    let name = path.display().to_string();
    let unreadable = |wrong: String| {
        Failure::new(
            "KHA0903",
            format!("read {name}"),
            wrong,
            "check the file's name, its owner and its mode",
        )
    };
    let size = std::fs::metadata(path)
        .map_err(|error| unreadable(chain(&error)))?
        .len();
    if size > BYTES_MAX {
        return Err(unreadable(format!(
            "it is too large for a spec: {size} bytes"
        )));
    }
    let text = std::fs::read(path).map_err(|error| unreadable(chain(&error)))?;
    let text =
        String::from_utf8(text).map_err(|_| unreadable("the file is not UTF-8 text".into()))?;
    Ok((text, name))
}
