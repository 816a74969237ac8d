//! The columns of the failover report.

use khactl_bench::report::{Column, Table};
use khactl_tests::Series;

use crate::row::Row;

pub(crate) const TABLE: Table<Row> = Table {
    columns: &[
        Column::Group("EVENT", |row| row.event.to_owned()),
        Column::Text("CONTENDER", |row| row.contender.name().to_owned()),
        Column::Number("N", |row| row.outage_ms.values.len().to_string()),
        Column::Number("OUTAGE ms", |row| shown(&row.outage_ms)),
        Column::Number("LOST", |row| shown(&row.lost)),
        Column::Number("TWICE", |row| shown(&row.lost_twice)),
        Column::Number("TWO HOLDERS ms", two_holders),
        Column::Text("TARGET", target),
    ],
    footnote: None,
};

fn two_holders(row: &Row) -> String {
    if row.two_holders_ms.worst > 0.0 {
        shown(&row.two_holders_ms)
    } else {
        "never".to_owned()
    }
}

/// `median (worst)`
fn shown(series: &Series) -> String {
    let number = |value: f64| {
        if value > 0.0 && value < 9.95 {
            format!("{value:.1}")
        } else {
            format!("{value:.0}")
        }
    };
    if series.worst <= 0.0 {
        return "0".to_owned();
    }
    format!("{} ({})", number(series.median), number(series.worst))
}

fn target(row: &Row) -> String {
    match (row.target, row.is_met()) {
        (Some(target), Some(met)) => format!(
            "{} ({}){}: {}",
            target.median_ms_max,
            target.worst_ms_max,
            if target.none_twice {
                ", none twice"
            } else {
                ""
            },
            if met { "met" } else { "missed" }
        ),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use khactl_bench::report::Report;

    use super::*;
    use crate::contender::Contender;
    use crate::fault::Fault;
    use crate::row::tests::trial;

    fn report() -> Report<Row> {
        let trials = [
            trial(Contender::KeepalivedUsual, Fault::SaysNothing, 3.04, 3120.0),
            trial(Contender::KhactlFast, Fault::SaysNothing, 57.84, 0.0),
            trial(Contender::KhactlFast, Fault::SaysNothing, 130.2, 0.0),
        ];
        let mut report = Report::begin(TABLE);
        report.rows = Row::all(&trials);
        report
    }

    #[test]
    fn table_names_each_event_once_and_says_what_was_missed_and_held_twice() {
        let shown = report().to_string();
        let lines: Vec<Vec<&str>> = shown
            .lines()
            .map(|line| {
                line.split("  ")
                    .map(str::trim)
                    .filter(|cell| !cell.is_empty())
                    .collect()
            })
            .collect();
        assert_eq!(
            lines[0].join("|"),
            "EVENT|CONTENDER|N|OUTAGE ms|LOST|TWICE|TWO HOLDERS ms|TARGET"
        );
        assert_eq!(lines[1][0], "while nothing happens");
        assert_eq!(
            lines[3],
            [
                "they hear nothing of the holder",
                "keepalived, usual",
                "1",
                "3.0 (3.0)",
                "30 (30)",
                "0",
                "3120 (3120)"
            ]
        );
        assert_eq!(
            lines[4],
            [
                "khactl, fast",
                "2",
                "94 (130)",
                "30 (30)",
                "0",
                "never",
                "75 (120): missed"
            ]
        );
    }
}
