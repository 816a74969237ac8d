//! Runs `khavip gate check` to find out which kind of kernel gate for VIP traffic this host supports.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use khactl_errors::codes;
use khactl_proto::v1::{Finding, finding::Level};
use tokio::process::Command;

/// At most, the check loads a BPF program and runs `nft`.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn finding(khavip: &Path) -> Finding {
    let check = Command::new(khavip)
        .args(["gate", "check"])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .output();
    match tokio::time::timeout(TIMEOUT, check).await {
        Ok(Ok(output)) if output.status.success() => {
            parse_output(String::from_utf8_lossy(&output.stdout).trim())
        }
        _ => weak(&format!(
            "{} gate check returned no result",
            khavip.display()
        )),
    }
}

/// Parses khavip's output: "bpf", "nft: REASON", or "none: REASON".
fn parse_output(line: &str) -> Finding {
    match line.split_once(": ") {
        None if line == "bpf" => Finding {
            level: Level::Ok.into(),
            check: "fencing".into(),
            finding: "the kernel will block VIP traffic when the lease expires".into(),
            ..Finding::default()
        },
        Some(("nft", reason)) => Finding {
            finding: format!(
                "fencing will be weaker than it could be: nftables uses a timeout instead of a deadline, because {reason}"
            ),
            ..weak("")
        },
        Some(("none", reason)) => weak(reason),
        _ => weak(&format!("unexpected output from khavip: {line:?}")),
    }
}

fn weak(reason: &str) -> Finding {
    Finding {
        level: Level::Warning.into(),
        check: "fencing".into(),
        finding: format!(
            "fencing will be weak: no kernel gate would block VIP traffic if khavip hung: {reason}"
        ),
        cure: "run khad as root on Linux 5.8 or newer, or install nftables on Linux 5.16 or newer"
            .into(),
        code: codes::GATE_UNAVAILABLE.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn khavip_output_becomes_a_finding_with_its_reason() {
        let best = parse_output("bpf");
        assert_eq!((best.level(), best.code.as_str()), (Level::Ok, ""));
        for (line, expected) in [
            ("nft: no right", "because no right"),
            ("none: no right; and no nft", "hung: no right; and no nft"),
            ("", "from khavip: \"\""),
        ] {
            let found = parse_output(line);
            assert_eq!(
                (found.level(), found.code.as_str()),
                (Level::Warning, "KHA1190")
            );
            assert!(found.finding.ends_with(expected), "{}", found.finding);
            assert!(!found.cure.is_empty());
        }
    }

    #[tokio::test]
    async fn a_khavip_that_does_not_answer_is_a_finding_too() {
        let found = finding(Path::new("/nonexistent/khavip")).await;
        assert!(
            found.finding.contains("returned no result"),
            "{}",
            found.finding
        );
    }
}
