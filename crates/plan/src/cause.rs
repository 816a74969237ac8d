//! Why a process probably ended, read from how it ended and from its last words. A guess for people: nothing is
//! decided by it. What it knows are the words that etcd and Kubernetes have used for the same thing for years; what
//! is not among them has no cause, and no wrong one.

use khactl_model::component::ComponentName;
use khactl_model::facts::CauseFact;
use std::net::SocketAddr;

/// EADDRINUSE in words.
const IN_USE: &str = "address already in use";

/// What several patterns stand for.
struct Cause {
    code: &'static str,
    /// What is wrong, as the beginning of a sentence that goes on with the line that says so.
    text: &'static str,
    advice: &'static str,
    /// Any of these in a line, in lower case.
    words: &'static [&'static str],
}

/// The first that is found counts: the more exact ones stand before those that others bring about.
const CAUSES: [Cause; 8] = [
    Cause {
        code: PORT_TAKEN,
        text: "its port is in use",
        advice: "find the process with `ss -ltnp` on that host and stop it; khactl stops only its own processes",
        words: &[IN_USE],
    },
    Cause {
        code: NOT_VALID,
        text: "a certificate has expired or is not yet valid",
        advice: "check the host's clock; `khactl status` shows when certificates expire, and they are renewed \
            while there is a leader",
        words: &["certificate has expired", "is not yet valid"],
    },
    Cause {
        code: "KHA3123",
        text: "a disk is full or not writable",
        advice: "check `df -h` and `df -i` for /var/lib/khactl and /var/log/khactl on that host; free space, or \
            remount a read-only file system",
        words: &[
            "no space left on device",
            "disk quota exceeded",
            "read-only file system",
        ],
    },
    Cause {
        code: "KHA3131",
        text: "etcd's database has reached its quota, regardless of free disk space",
        advice: "`khactl etcd status` shows its size, and `khactl etcd defrag` reclaims unused space",
        words: &["database space exceeded"],
    },
    Cause {
        code: "KHA3124",
        text: "it rejects a flag or a flag's value",
        advice: "correct extraArgs of this component in the spec and apply it: `khactl config apply -f cluster.yaml`",
        words: &[
            "unknown flag",
            "flag provided but not defined",
            "unknown shorthand flag",
            "invalid argument",
            "invalid value",
            "must be specified",
            "unknown feature gate",
            "unrecognized feature gate",
        ],
    },
    Cause {
        code: NO_ETCD,
        text: "etcd is not reachable",
        advice: "check etcd on this host first, because the component depends on it",
        words: &[
            "error creating storage factory: context deadline exceeded",
            "unable to create storage backend",
            "127.0.0.1:2379: connect: connection refused",
            "127.0.0.1:2379: i/o timeout",
            "etcdserver: no leader",
        ],
    },
    Cause {
        code: "KHA3126",
        text: "it ran out of memory",
        advice: "add memory to the host, or move other workloads off it",
        words: &["out of memory", "cannot allocate memory"],
    },
    Cause {
        code: "KHA3127",
        text: "a file is missing or not readable",
        advice: "khactl recreates its own files; files named in extraArgs must exist on every host and be owned by the component's user",
        words: &["no such file or directory", "permission denied"],
    },
];

/// The code of a taken port.
const PORT_TAKEN: &str = "KHA3121";
/// Of a certificate out of its time.
const NOT_VALID: &str = "KHA3122";
/// Of an etcd that is not reached.
const NO_ETCD: &str = "KHA3125";

/// The address that a line complains of because it is in use: whoever has it can be named.
pub fn taken_address(line: &str) -> Option<SocketAddr> {
    if !line.to_lowercase().contains(IN_USE) {
        return None;
    }
    line.split(|c: char| c.is_whitespace() || c == '"')
        .find_map(|word| word.trim_end_matches(':').parse().ok())
}

/// The cause, if `how` or one of the last lines tells it. The newest line that tells one counts: older ones may be
/// of an earlier run. `stranger` is who has the port that is taken.
pub fn probable_cause(
    component: ComponentName,
    how: &str,
    last_lines: &[String],
    stranger: Option<&str>,
) -> Option<CauseFact> {
    let own = [how.to_owned()];
    let mut told = last_lines.iter().rev().chain(&own).filter_map(|line| {
        let lower = line.to_lowercase();
        let cause = CAUSES.iter().find(|cause| {
            // To itself etcd is always reachable.
            let about_etcd = cause.code == NO_ETCD && component == ComponentName::Etcd;
            !about_etcd && cause.words.iter().any(|word| lower.contains(word))
        })?;
        let by = stranger
            .filter(|_| cause.code == PORT_TAKEN)
            .map(|stranger| format!(" by {stranger}"))
            .unwrap_or_default();
        Some(CauseFact {
            code: cause.code.to_owned(),
            text: format!("{}{by}: {}", cause.text, shortened(line)),
            advice: cause.advice.to_owned(),
        })
    });
    let newest = told.next()?;
    // An API server's last word is that it has no etcd; the warnings before it say why not.
    if newest.code == NO_ETCD
        && let Some(behind) = told.find(|cause| cause.code == NOT_VALID)
    {
        return Some(behind);
    }
    Some(newest)
}

/// A line may be a whole stack trace in JSON.
fn shortened(line: &str) -> String {
    crate::redact::shortened(line.trim(), 300)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ComponentName::{Etcd, KubeApiserver, KubeScheduler};

    fn code(component: ComponentName, how: &str, lines: &[&str]) -> Option<String> {
        let lines: Vec<String> = lines.iter().map(|&line| line.to_owned()).collect();
        probable_cause(component, how, &lines, None).map(|cause| cause.code)
    }

    #[test]
    fn the_words_of_the_programs_are_understood() {
        for (component, line, wanted) in [
            (
                KubeApiserver,
                "Error: failed to create listener: failed to listen on 10.77.0.11:6443: listen tcp 10.77.0.11:6443: bind: address already in use",
                "KHA3121",
            ),
            (
                KubeScheduler,
                "failed to create listener: failed to listen on 127.0.0.1:10259: listen tcp 127.0.0.1:10259: bind: address already in use",
                "KHA3121",
            ),
            (
                Etcd,
                r#"{"level":"fatal","msg":"failed to start etcd","error":"listen tcp 127.0.0.1:2379: bind: address already in use"}"#,
                "KHA3121",
            ),
            (
                KubeApiserver,
                "x509: certificate has expired or is not yet valid: current time 2027-11-23T06:00:00Z is after 2027-11-22T06:00:00Z",
                "KHA3122",
            ),
            (
                Etcd,
                r#"{"level":"fatal","msg":"failed to save","error":"write wal: no space left on device"}"#,
                "KHA3123",
            ),
            (
                KubeApiserver,
                "Error: unknown flag: --no-such-flag",
                "KHA3124",
            ),
            (
                Etcd,
                "flag provided but not defined: -no-such-flag",
                "KHA3124",
            ),
            (
                KubeApiserver,
                "Error: error creating storage factory: context deadline exceeded; dial tcp 127.0.0.1:2379: connect: connection refused",
                "KHA3125",
            ),
        ] {
            assert_eq!(
                code(component, "exit code 1", &["I1123 starting", line]).as_deref(),
                Some(wanted),
                "{line}"
            );
        }
    }

    #[test]
    fn who_has_the_port_is_named() {
        let line = "failed to listen on 127.0.0.1:10259: listen tcp 127.0.0.1:10259: bind: address already in use";
        assert_eq!(
            taken_address(line),
            Some("127.0.0.1:10259".parse().unwrap())
        );
        let json = r#"{"error":"listen tcp [::1]:2379: bind: address already in use"}"#;
        assert_eq!(taken_address(json), Some("[::1]:2379".parse().unwrap()));
        assert_eq!(taken_address("dial tcp 127.0.0.1:2379: refused"), None);
        let lines = [line.to_owned()];
        let cause = probable_cause(KubeScheduler, "exit code 1", &lines, Some("nc (pid 7)"));
        assert!(
            cause
                .unwrap()
                .text
                .starts_with("its port is in use by nc (pid 7): ")
        );
    }

    #[test]
    fn what_is_not_understood_has_no_cause() {
        assert_eq!(code(Etcd, "signal 9", &[]), None);
        assert_eq!(
            code(KubeApiserver, "exit code 255", &["panic: runtime error"]),
            None
        );
        let line = "dial tcp 127.0.0.1:2379: connect: connection refused";
        assert_eq!(code(Etcd, "exit code 1", &[line]), None);
    }

    #[test]
    fn the_newest_line_counts_and_how_it_ended_comes_last() {
        let lines = ["bind: address already in use", "unknown flag: --x"];
        assert_eq!(
            code(KubeApiserver, "exit code 1", &lines).as_deref(),
            Some("KHA3124")
        );
        let how = "could not be started: Permission denied (os error 13)";
        assert_eq!(code(Etcd, how, &[]).as_deref(), Some("KHA3127"));
    }

    #[test]
    fn an_etcd_that_is_not_reached_for_its_certificate_is_told_as_that() {
        let lines = [
            "grpc: addrConn.createTransport failed: x509: certificate has expired or is not yet valid",
            "Error creating leases: error creating storage factory: context deadline exceeded",
        ];
        let told = |lines| code(KubeApiserver, "exit code 255", lines);
        assert_eq!(told(&lines).as_deref(), Some("KHA3122"));
        assert_eq!(told(&lines[1..]).as_deref(), Some("KHA3125"));
    }

    #[test]
    fn a_long_line_is_cut() {
        let line = format!("unknown flag: --{}", "x".repeat(5_000));
        let cause = probable_cause(KubeApiserver, "exit code 1", &[line], None).unwrap();
        assert!(cause.text.chars().count() < 400);
    }
}
