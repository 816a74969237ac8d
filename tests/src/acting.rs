//! Parses the records of `khactl-witness`, a stub for kube-controller-manager and kube-scheduler, to find out which process acted as
//! leader and when. No I/O.
//!
//! A witness writes a line every millisecond or two while it considers itself the leader, so it acted from its first line to its last.
//! Leader election must prevent two from acting at once.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The directory in which witnesses write, on their own host. The test creates it, writable for every user.
const DIRECTORY: &str = "/etc/khactl/witness";

/// The record file of the witness that replaces this component.
pub fn records(component: &str) -> String {
    format!("{DIRECTORY}/{component}")
}

const PREFIX: &str = "acting";

/// The period in which one witness considered itself the leader, from its first record to its last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Term {
    /// The Lease's holder identity: `HOST_RANDOM`. Each process has its own, and leads at most once.
    pub identity: String,
    /// The time of the first record, by `CLOCK_MONOTONIC`, which all hosts of a lab share.
    pub from: Duration,
    /// The time of the last record.
    pub to: Duration,
    pub lines: usize,
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} from {:.3} s to {:.3} s",
            self.identity,
            self.from.as_secs_f64(),
            self.to.as_secs_f64()
        )
    }
}

/// A period in which a witness could reach no API server, so that its actions had no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disconnection {
    pub identity: String,
    /// The time from which it was certainly disconnected.
    pub from: Duration,
    /// The latest time at which it could have reconnected.
    pub to: Duration,
}

/// Shortens each term that ended during a disconnection to the start of that disconnection. A term that outlasts its disconnection
/// counts in full.
pub fn effective_terms(mut terms: Vec<Term>, disconnected: &[Disconnection]) -> Vec<Term> {
    for term in &mut terms {
        let last = term.to;
        let own = disconnected
            .iter()
            .filter(|disconnected| disconnected.identity == term.identity);
        let until_its_end = own.filter(|disconnected| last <= disconnected.to);
        if let Some(from) = until_its_end.map(|disconnected| disconnected.from).min() {
            term.to = last.min(from.max(term.from));
        }
    }
    terms
}

/// Formats one record.
pub fn record(at: Duration, identity: &str, pid: u32) -> String {
    format!("{PREFIX} {} {identity} {pid}\n", at.as_nanos())
}

/// The terms in the files of all hosts, earliest first. Ignores lines that a power cut has truncated.
pub fn terms<'a>(files: impl IntoIterator<Item = &'a str>) -> Vec<Term> {
    let mut terms: BTreeMap<&str, Term> = BTreeMap::new();
    for (identity, at) in files.into_iter().flat_map(str::lines).filter_map(parse) {
        let term = terms.entry(identity).or_insert_with(|| Term {
            identity: identity.to_owned(),
            from: at,
            to: at,
            lines: 0,
        });
        term.from = term.from.min(at);
        term.to = term.to.max(at);
        term.lines += 1;
    }
    let mut terms: Vec<_> = terms.into_values().collect();
    terms.sort_by_key(|term| term.from);
    terms
}

/// Describes every pair of overlapping terms.
pub fn overlaps(terms: &[Term]) -> Vec<String> {
    let mut found = Vec::new();
    for (index, one) in terms.iter().enumerate() {
        for other in &terms[index + 1..] {
            let common = one.to.min(other.to).checked_sub(one.from.max(other.from));
            if let Some(common) = common {
                found.push(format!(
                    "{one} and {other}: {:.1} ms",
                    common.as_secs_f64() * 1000.0
                ));
            }
        }
    }
    found
}

fn parse(line: &str) -> Option<(&str, Duration)> {
    let mut words = line.split(' ');
    let at = (words.next()? == PREFIX).then(|| words.next()).flatten()?;
    let identity = words.next()?;
    words.next()?.parse::<u32>().ok()?;
    Some((identity, Duration::from_nanos(at.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(identity: &str, from_ms: u64, to_ms: u64) -> String {
        (from_ms..=to_ms)
            .map(|ms| record(Duration::from_millis(ms), identity, 7))
            .collect()
    }

    #[test]
    fn one_after_the_other_is_no_overlap_on_one_host_or_on_two() {
        let one = lines("cp1_a", 10, 20) + &lines("cp1_b", 50, 60);
        let other = lines("cp2_c", 21, 49);
        let terms = terms([one.as_str(), other.as_str()]);
        let names: Vec<_> = terms.iter().map(|term| term.identity.as_str()).collect();
        assert_eq!(names, ["cp1_a", "cp2_c", "cp1_b"]);
        assert_eq!(terms[0].lines, 11);
        assert_eq!(overlaps(&terms), [""; 0]);
    }

    #[test]
    fn a_single_line_within_anothers_term_is_an_overlap() {
        let one = lines("cp1_a", 10, 20);
        let late = record(Duration::from_millis(15), "cp2_b", 9);
        let terms = terms([one.as_str(), late.as_str()]);
        assert_eq!(overlaps(&terms).len(), 1);
    }

    #[test]
    fn a_paused_leader_that_resumes_overlaps_with_its_successor() {
        let one = lines("cp1_a", 10, 20) + &lines("cp1_a", 90, 90);
        let other = lines("cp2_b", 50, 80);
        assert_eq!(overlaps(&terms([one.as_str(), other.as_str()])).len(), 1);
    }

    #[test]
    fn a_disconnection_ends_a_term_unless_the_term_outlasts_it() {
        let other = lines("cp2_b", 30, 80);
        let found = |to_ms| {
            let one = lines("cp1_a", 10, to_ms);
            let disconnected = Disconnection {
                identity: "cp1_a".to_owned(),
                from: Duration::from_millis(20),
                to: Duration::from_millis(60),
            };
            overlaps(&effective_terms(
                terms([one.as_str(), other.as_str()]),
                &[disconnected],
            ))
            .len()
        };
        assert_eq!(found(15), 0);
        assert_eq!(found(60), 0);
        assert_eq!(found(61), 1);
    }

    #[test]
    fn a_truncated_line_is_ignored() {
        let text = lines("cp1_a", 10, 20) + "acting 99000000 cp";
        assert_eq!(terms([text.as_str()])[0].lines, 11);
        let no_pid = "acting 99000000 cp1_a ";
        assert_eq!(terms([no_pid]), []);
    }
}
