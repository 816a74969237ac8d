//! Writes a benchmark's results as a table, as JSON and into the manual.

use std::path::Path;
use std::{fmt, fs, iter};

use anyhow::Context;
use khactl_tests::{Machine, bundle_versions, put_into};
use serde::Serialize;

/// A column's title, and the function that formats a row's cell.
#[derive(Debug)]
pub enum Column<R> {
    /// Left-aligned, and blank where it would repeat the row above.
    Group(&'static str, fn(&R) -> String),
    /// Left-aligned.
    Text(&'static str, fn(&R) -> String),
    /// Right-aligned.
    Number(&'static str, fn(&R) -> String),
}

impl<R> Column<R> {
    /// The title and the cells, padded to one width.
    fn cells(&self, rows: &[R]) -> Vec<String> {
        let (Self::Group(title, cell) | Self::Text(title, cell) | Self::Number(title, cell)) =
            *self;
        let cells: Vec<String> = iter::once(title.to_owned())
            .chain(rows.iter().map(cell))
            .collect();
        let widths = cells.iter().map(|cell| cell.chars().count());
        let width = widths.max().unwrap_or(0);
        let padded = cells.iter().enumerate().map(|(line, cell)| match self {
            Self::Group(..) if line > 1 && cells[line - 1] == *cell => " ".repeat(width),
            Self::Group(..) | Self::Text(..) => format!("{cell:<width$}"),
            Self::Number(..) => format!("{cell:>width$}"),
        });
        padded.collect()
    }
}

/// The layout of a report.
#[derive(Debug)]
pub struct Table<R: 'static> {
    pub columns: &'static [Column<R>],
    pub footnote: Option<&'static str>,
}

/// The machine and the results.
#[derive(Debug, Serialize)]
pub struct Report<R: 'static> {
    pub machine: Machine,
    pub rows: Vec<R>,
    #[serde(skip)]
    table: Table<R>,
}

impl<R: Serialize> Report<R> {
    /// Prints the machine's description. Call it before the first round, which raises the load average.
    pub fn begin(table: Table<R>) -> Self {
        let machine = Machine::read();
        println!("{machine}");
        Self {
            machine,
            rows: Vec::new(),
            table,
        }
    }

    /// Includes the individual values.
    pub fn write_json(&self, file: &Path) -> anyhow::Result<()> {
        fs::write(file, serde_json::to_string(self)? + "\n")
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// Replaces the figures of a page with the caption and the table.
    pub fn publish(&self, page: &Path, caption: &str) -> anyhow::Result<()> {
        put_into(page, "figures", &format!("{caption}\n\n```\n{self}```\n"))
    }
}

impl<R> fmt::Display for Report<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Table { columns, footnote } = self.table;
        let columns: Vec<_> = columns
            .iter()
            .map(|column| column.cells(&self.rows))
            .collect();
        for line in 0..=self.rows.len() {
            let cells: Vec<_> = columns.iter().map(|cells| cells[line].as_str()).collect();
            writeln!(f, "{}", cells.join("  ").trim_end())?;
        }
        footnote.map_or(Ok(()), |text| writeln!(f, "{text}"))
    }
}

/// The caption of a benchmark that runs a cluster: the machine and the bundle's versions.
pub fn cluster_caption(machine: &Machine) -> String {
    let (kubernetes, etcd) = bundle_versions();
    format!("{machine}; Kubernetes {kubernetes}, etcd {etcd}")
}
