//! The backup lines of the status.

use std::time::Duration;

use jiff::Timestamp;
use khactl_model::status::BackupStatus;

use crate::timespan;

pub(crate) fn render(backup: Option<&BackupStatus>, now: Timestamp) -> String {
    let Some(backup) = backup else {
        return String::new();
    };
    let span = |ms: i64| timespan::show(Duration::from_millis(u64::try_from(ms).unwrap_or(0)));
    let age = |at_ms: i64| span(now.as_millisecond().saturating_sub(at_ms));
    let mut parts = vec![match &backup.last_full {
        Some(full) => format!("last full {} ago", age(full.created_at_ms)),
        None => "no full backup yet".into(),
    }];
    parts.extend(backup.next_full_at_ms.map(
        |at_ms| match at_ms.saturating_sub(now.as_millisecond()) {
            ..=0 => "next is due".into(),
            left_ms => format!("next in {}", span(left_ms)),
        },
    ));
    let shipped = |at_ms| format!("changes shipped until {} ago", age(at_ms));
    parts.extend(backup.shipped_until_ms.map(shipped));
    parts.extend(backup.host.as_ref().map(|host| format!("on {host}")));
    let mut lines = vec![format!("backup   {}", parts.join(", "))];
    let targets = backup.targets.iter();
    lines.extend(targets.map(|target| format!("target   {target}")));
    lines.push(format!("signer   {}", backup.signer));
    lines.extend(backup.last_drill.as_ref().map(|drill| {
        format!(
            "drill    {} {} ago on {} ({}): {}",
            drill.result.as_str(),
            age(drill.started_at_ms),
            drill.host_name,
            timespan::show(Duration::from_millis(drill.duration_ms)),
            drill.text.replace('\n', "; ")
        )
    }));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use khactl_model::state::{BackupRecord, DrillRecord, DrillResult};

    use super::*;

    #[test]
    fn backups_and_the_last_drill_are_shown_with_their_age() {
        let backup = BackupStatus {
            signer: "sha256:abc".into(),
            host: Some("cp1".into()),
            targets: vec!["builtIn (on every control-plane host)".into()],
            last_full: Some(BackupRecord {
                created_at_ms: 400_000,
                host_name: "cp2".into(),
                revision: 7,
                inputs: String::new(),
            }),
            next_full_at_ms: Some(4_600_000),
            shipped_until_ms: Some(998_000),
            last_drill: Some(DrillRecord {
                started_at_ms: 700_000,
                host_name: "cp1".into(),
                result: DrillResult::Passed,
                duration_ms: 12_000,
                text: "read 3 Secrets".into(),
            }),
        };
        assert_eq!(
            render(Some(&backup), Timestamp::from_second(1000).unwrap()),
            "backup   last full 10 min ago, next in 1 h, changes shipped until 2 s ago, on cp1\n\
             target   builtIn (on every control-plane host)\n\
             signer   sha256:abc\n\
             drill    passed 5 min ago on cp1 (12 s): read 3 Secrets"
        );
    }
}
