//! `khactl backup list`.

use std::path::Path;

use indicatif::HumanBytes;
use khactl_backup::{Catalog, Fork, Listing};
use khactl_proto::v1::ListBackupsRequest;

use super::{failed, parse_answer, source};
use crate::cli::BackupListArgs;
use crate::connection::Agent;
use crate::failure::{self, Failure};
use crate::output::{Output, table};
use crate::refusal::failure;
use crate::timestamp;

const CONTEXT: &str = "list the backups";

pub(super) async fn run(
    agent: &Agent,
    args: &BackupListArgs,
    output: Output,
) -> Result<(), Failure> {
    let listings = if let Some(location) = &args.source {
        read(location, args).await?
    } else {
        let answer = agent.backups().await?.list(ListBackupsRequest {}).await;
        let answer = answer.map_err(|status| failure(agent, CONTEXT, &status))?;
        parse_answer(CONTEXT, &answer.into_inner().json)?
    };
    output.show(&listings, || {
        if listings.is_empty() {
            return "no backups".into();
        }
        let sections: Vec<_> = listings.iter().map(render).collect();
        sections.join("\n\n")
    })
}

async fn read(location: &str, args: &BackupListArgs) -> Result<Vec<Listing>, Failure> {
    if Path::new(location).is_file() {
        let cause = format!("{location} is a file: `khactl backup show` describes an archive");
        return Err(failure::usage(cause));
    }
    let target = source::open(location, &args.s3)?;
    let clusters = source::clusters(&*target, args.cluster.as_deref()).await;
    let mut listings = Vec::new();
    for id in clusters.map_err(failed(CONTEXT))? {
        let mut catalog = Catalog::read(&*target, &id)
            .await
            .map_err(failed(CONTEXT))?;
        catalog.check_signatures(&*target, &id, &|_, _| true).await;
        listings.push(Listing::of("", location, &id, &catalog));
    }
    Ok(listings)
}

fn render(listing: &Listing) -> String {
    let location = format!("{}, cluster {}", listing.location, listing.cluster_id);
    let head = match listing.target.as_str() {
        "" => location,
        name => format!("{name}: {location}"),
    };
    if let Some(error) = &listing.error {
        return format!("{head}\nerror: {error}");
    }
    let label = if listing.target.is_empty() {
        "history"
    } else {
        "foreign history"
    };
    let histories = listing.histories.iter();
    let head = histories.fold(head, |head, history| format!("{head}\n{label} {history}"));
    let head = listing
        .forks
        .iter()
        .fold(head, |head, fork| format!("{head}\n{}", forked(fork)));
    if listing.fulls.is_empty() {
        return format!("{head}\nno backups");
    }
    let fulls = listing.fulls.iter().map(|full| {
        vec![
            timestamp::show(full.created_at_ms),
            full.revision.to_string(),
            HumanBytes(full.size).to_string(),
            full.path.clone(),
        ]
    });
    format!(
        "{head}\n{}\n{}",
        table(&["FULL BACKUP", "REVISION", "SIZE", "PATH"], fulls),
        table(&["RANGE", "FROM", "TO", "REVISIONS"], intervals(listing))
    )
}

fn forked(fork: &Fork) -> String {
    let origin = match (fork.revision, &fork.parent) {
        (Some(revision), Some(parent)) => format!(" from revision {revision} of {parent}"),
        (Some(revision), None) => format!(" from revision {revision}"),
        (None, Some(parent)) => format!(" from {parent}"),
        (None, None) => String::new(),
    };
    let (id, at, cause) = (&fork.id, timestamp::show(fork.at_ms), fork.cause);
    format!("fork {id} at {at}{origin}: {cause}")
}

/// The ranges, oldest first, each followed by its gap. Revisions repeat after a recovery in place, so they do not give the order.
fn intervals(listing: &Listing) -> impl Iterator<Item = Vec<String>> {
    let ranges = listing.ranges.iter().enumerate().map(|(index, range)| {
        // Both ends are shown as times that `--to-time` accepts.
        let from_ms = range.from_ms.saturating_add(999).div_euclid(1000) * 1000;
        let times = if from_ms <= range.to_ms {
            [from_ms, range.to_ms].map(timestamp::show)
        } else {
            [range.from_ms, range.to_ms].map(timestamp::show_exactly)
        };
        (
            2 * index + 1,
            range.from_revision,
            range.to_revision,
            "restorable",
            times,
        )
    });
    let gaps = listing.gaps.iter().map(|gap| {
        let times = [gap.from_ms, gap.to_ms].map(timestamp::show);
        let mut ranges = listing.ranges.iter();
        let before = ranges.rposition(|range| {
            (range.to_ms, range.to_revision + 1) == (gap.from_ms, gap.from_revision)
        });
        let after = || {
            listing
                .ranges
                .iter()
                .rposition(|range| range.from_revision == gap.to_revision + 1)
        };
        let place = before
            .map(|index| 2 * index + 2)
            .or_else(|| Some(2 * after()?));
        (
            place.unwrap_or(usize::MAX),
            gap.from_revision,
            gap.to_revision,
            "GAP",
            times,
        )
    });
    let mut rows: Vec<_> = ranges.chain(gaps).collect();
    rows.sort();
    rows.into_iter().map(|(_, first, last, kind, [from, to])| {
        vec![kind.into(), from, to, format!("{first}-{last}")]
    })
}

#[cfg(test)]
mod tests {
    use khactl_backup::{Cause, Gap, ListedFull, Range};

    use super::*;

    #[test]
    fn ranges_show_restorable_times_and_gaps_lie_between_them() {
        let range = |from_ms, to_ms, from_revision, to_revision| Range {
            timeline: 1,
            from_ms,
            to_ms,
            from_revision,
            to_revision,
        };
        let mut listing = Listing::failed("offsite", "s3://b", "c1", "access denied".into());
        assert!(render(&listing).ends_with("\nerror: access denied"));
        listing.error = None;
        listing.fulls.push(ListedFull {
            path: "c1/full/a".into(),
            created_at_ms: 1200,
            revision: 5,
            size: 2048,
        });
        listing.ranges = vec![range(1200, 9900, 5, 20), range(60_500, 60_500, 31, 31)];
        listing.gaps.push(Gap {
            timeline: 1,
            from_ms: 9900,
            to_ms: 60_500,
            from_revision: 21,
            to_revision: 30,
        });
        listing.forks.push(Fork {
            id: "b2".into(),
            at_ms: 60_500,
            cause: Cause::RecoveryInPlace,
            parent: Some("a1".into()),
            revision: Some(18),
        });
        insta::assert_snapshot!(render(&listing), @r"
        offsite: s3://b, cluster c1
        fork b2 at 1970-01-01T00:01:00Z from revision 18 of a1: recovery in place
        FULL BACKUP           REVISION  SIZE      PATH
        1970-01-01T00:00:01Z  5         2.00 KiB  c1/full/a
        RANGE       FROM                    TO                      REVISIONS
        restorable  1970-01-01T00:00:02Z    1970-01-01T00:00:09Z    5-20
        GAP         1970-01-01T00:00:09Z    1970-01-01T00:01:00Z    21-30
        restorable  1970-01-01T00:01:00.5Z  1970-01-01T00:01:00.5Z  31-31
        ");
    }
}
