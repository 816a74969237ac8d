//! Prints results as tables, JSON or YAML.

use std::io::{self, IsTerminal, Write};

use comfy_table::{ContentArrangement, Table, TableStyle};
use khactl_errors::{chain, codes};
use serde::Serialize;

use crate::cli::Format;
use crate::failure::{self, Failure};
use crate::printable::printable;

/// stdout, in the format that was asked for.
#[derive(Debug, Clone, Copy)]
pub struct Output {
    pub format: Format,
}

impl Output {
    /// Whether tables are printed to a terminal.
    pub(crate) fn is_live(self) -> bool {
        self.format == Format::Table && io::stdout().is_terminal()
    }

    /// Whether a person runs the command. Ansible and other programs may pass their terminal on as standard input, but they read the
    /// output.
    pub(crate) fn is_interactive(self) -> bool {
        self.is_live() && io::stdin().is_terminal()
    }

    /// Prints `value` as JSON or YAML, or `text` in the table format.
    pub fn show(
        self,
        value: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        let shown = match self.format {
            Format::Table => text(),
            Format::Json => serde_json::to_string_pretty(value).map_err(|e| unprintable(&e))?,
            Format::Yaml => serde_saphyr::to_string(value).map_err(|e| unprintable(&e))?,
        };
        line(shown.trim_end())
    }
}

/// Prints text with a newline and with its control characters escaped, and flushes.
pub fn line(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{}", printable(text))
        .and_then(|()| stdout.flush())
        .map_err(|error| failure::unwritten(&error))
}

/// A warning on stderr, so that stdout holds only the result.
pub(crate) fn warn(text: &str) {
    note(&format!("warning: {text}"));
}

/// Like [`line()`], on stderr. A closed stderr does not fail the command.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(text));
}

/// Prints raw bytes, and flushes.
pub(crate) fn bytes(data: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout
        .write_all(data)
        .and_then(|()| stdout.flush())
        .map_err(|error| failure::unwritten(&error))
}

/// A table whose columns are separated only by spaces, so that other tools can split them.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table
        .load_style(TableStyle::new())
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(header.iter().copied());
    for row in rows {
        table.add_row(row.iter().map(|cell| printable(cell)));
    }
    let columns = table.column_count();
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if at + 1 == columns { 0 } else { 2 }));
    }
    let lines: Vec<_> = table
        .lines()
        .map(|line| line.trim_end().to_owned())
        .collect();
    lines.join("\n")
}

fn unprintable(error: &dyn std::error::Error) -> Failure {
    Failure::new(
        codes::OUTPUT_FORMAT_UNSUPPORTED,
        "print the result",
        chain(error),
        "choose another output format with -o",
    )
}
