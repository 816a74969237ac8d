//! Notices two machines with one node's key, such as a virtual machine and its clone.

use std::net::IpAddr;

use khactl_errors::codes;
use khactl_model::facts::Problem;
use khactl_model::nodes::NODE_SILENT_MS;

const CALLERS_MAX: usize = 4;

#[derive(Debug)]
struct Caller {
    boot_id: String,
    source: IpAddr,
    first_ms: u64,
    last_ms: u64,
}

/// The boots that have recently reported under one name.
#[derive(Debug, Default)]
pub struct Callers(Vec<Caller>);

/// Two machines report under one name.
#[derive(Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// The report is that of the copy, and must not replace the original's.
    pub is_copy: bool,
    pub problem: Problem,
}

impl Callers {
    /// Records a report. After a reboot, the earlier boot never reports again, so only boots that alternate are two machines.
    pub fn note(
        &mut self,
        name: &str,
        recorded: IpAddr,
        boot_id: &str,
        source: IpAddr,
        now_ms: u64,
    ) -> Option<Duplicate> {
        self.0
            .retain(|caller| now_ms < caller.last_ms + NODE_SILENT_MS);
        let known = self.0.iter().position(|caller| caller.boot_id == boot_id);
        let first_ms = known.map_or(now_ms, |at| self.0.remove(at).first_ms);
        let other = self
            .0
            .iter()
            .rfind(|other| other.first_ms < now_ms && first_ms < other.last_ms);
        let duplicate = other.map(|other| {
            let is_copy = source != recorded && other.source == recorded;
            let mut sources = [source, other.source];
            sources.sort();
            let copy = match sources
                .iter()
                .filter(|source| **source != recorded)
                .collect::<Vec<_>>()[..]
            {
                [one] => format!("the machine at {one}"),
                _ => "the copy".to_owned(),
            };
            let text = format!(
                "two machines use this node's key, at {} and {}",
                sources[0], sources[1]
            );
            let problem = Problem::new(codes::NODE_SERVICE_DUPLICATE, text)
                .on(name)
                .fact("ADDRESS", copy);
            Duplicate { is_copy, problem }
        });
        if self.0.len() >= CALLERS_MAX {
            self.0.remove(0);
        }
        let boot_id = boot_id.to_owned();
        self.0.push(Caller {
            boot_id,
            source,
            first_ms,
            last_ms: now_ms,
        });
        duplicate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each report (boot, last byte of its source, second): whether it is the copy's, if there is one.
    fn verdicts<const N: usize>(reports: [(&str, u8, u64); N]) -> [Option<bool>; N] {
        let mut callers = Callers::default();
        reports.map(|(boot, source, second)| {
            let found = callers.note(
                "n1",
                [10, 0, 0, 1].into(),
                boot,
                [10, 0, 0, source].into(),
                second * 1000,
            );
            found.map(|duplicate| duplicate.is_copy)
        })
    }

    #[test]
    fn reboots_and_another_source_address_are_not_a_copy() {
        assert_eq!(
            verdicts([
                ("a", 1, 0),
                ("a", 2, 1),
                ("b", 1, 5),
                ("b", 1, 6),
                ("c", 2, 9)
            ]),
            [None; 5]
        );
    }

    #[test]
    fn a_copy_is_named_until_it_falls_silent() {
        let reports = [
            ("a", 1, 0),
            ("b", 2, 5),
            ("a", 1, 10),
            ("b", 2, 15),
            ("a", 1, 30),
            ("a", 1, 40),
        ];
        assert_eq!(
            verdicts(reports),
            [None, None, Some(false), Some(true), Some(false), None]
        );
    }
}
