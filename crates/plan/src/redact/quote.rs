//! Finds where a message starts to quote a log, a probe's output, an API error or a spec.
//!
//! [`khactl_errors::Quoted`] prints such text only after a fixed phrase, so the content of the quotation does not matter. Older agents
//! send and have stored plain strings, which rules out a separate field.

use std::sync::LazyLock;

use regex::bytes::Regex;

/// Each is followed by `: `, `=` or a newline, and then by the quotation. The list is frozen: released agents write these phrases,
/// and would not redact after a new one.
const INTRODUCTIONS: &[&str] = &[
    // The probable causes of an exit.
    "its port is (?:in use|taken).*?",
    "a certificate has expired or is not yet valid",
    "a disk is full or not writable",
    "regardless of free disk space",
    "it rejects a flag or a flag's value",
    "etcd is not reachable",
    "it ran out of memory",
    "a file is missing or not readable",
    "it lost its Lease",
    "its signing CA file does not hold exactly one certificate",
    "it keeps exiting because of its data",
    // The same in 0.1.0.
    "a certificate is not valid now",
    "a disk is full, or cannot be written",
    "whatever room the disk has",
    "it does not know an argument, or not this value",
    "memory ran out",
    "a file is missing, or not its to read",
    // Probes, and the private processes of drills and restores.
    r"GET \S+ at \S+: \d{3} [^:]*",
    r"(?:exit status|signal): \d+(?: \([\w ]+\))*",
    r"failed: not ready after \d+ s",
    // `vip.onAcquire`, in khavip's log.
    "the command printed",
    // An admission webhook or policy chooses the text of its denial.
    "the Kubernetes API does not accept writes",
    "has failed, and no key was dropped",
    "retrying",
    "cannot be rewritten",
    // A command with a spec, in khad's log.
    r"[,{] (?:spec_)?yaml",
    // A rejected object, in the status and the log of 0.2.0.
    r"in the manifest set \S+, (?:[^:]|:\S)*? failed",
    "a manifest object changed state.*? detail",
];

static COMPILED: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(&format!(r"(?-u)({})(?:: |=|\n)", INTRODUCTIONS.join("|")))
        .expect("the tests use the pattern")
});

/// The message up to its first quotation. The rest is dropped too, because the quoted text could imitate any delimiter.
pub fn without_quote(message: &str) -> &str {
    let found = COMPILED.captures(message.as_bytes());
    let introduction = found.and_then(|groups| groups.get(1));
    introduction.map_or(message, |phrase| &message[..phrase.end()])
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use khactl_errors::{Phrase, Quoted};

    use super::*;

    /// `host::cause` tests the phrases of the probable causes.
    #[test]
    fn quoted_text_is_cut_after_its_phrase() {
        let response = |status, reason| Phrase::Response {
            path: "/readyz",
            address: "[::1]:6443".parse().unwrap(),
            status,
            reason,
        };
        for phrase in [
            Phrase::Exit(ExitStatus::from_raw(3 << 8)),
            Phrase::Exit(ExitStatus::from_raw(9)),
            response(403, Some("Forbidden")),
            response(599, None),
            Phrase::NotReady { seconds: 60 },
            Phrase::PortInUseBy("nc at [::1]:2379"),
            Phrase::DataDamaged,
            Phrase::CommandPrinted,
            Phrase::WritesRejected,
            Phrase::RotationFailed,
            Phrase::Retrying,
            Phrase::NotRewritten,
        ] {
            let lines = ["wombat".to_owned()];
            for quoted in [
                Quoted::new(phrase, "wombat").with_lines(&lines),
                Quoted::lines(phrase, &lines),
            ] {
                assert_eq!(without_quote(&quoted.to_string()), phrase.to_string());
            }
        }
    }

    #[test]
    fn a_message_is_cut_where_it_starts_to_quote() {
        // `|` marks the cut.
        for marked in [
            "vip.onAcquire failed (exit status: 7); the command printed|: wombat",
            "etcd of cp1 keeps exiting (its port is in use by nc at [::1]:2379|: wombat); see the log",
            "take the arguments back: exit code 1; memory ran out|: wombat: etcd is not reachable: wombat",
            "the etcd member is damaged: it keeps exiting because of its data|: wombat",
            "not ready: GET /readyz?a=b at [::1]:6443: 500 Internal Server Error|: wombat",
            "stopped because it failed: /bin/check: exit status: 1|: wombat (signal 9)",
            "/bin/check: signal: 6 (SIGABRT) (core dumped)|: wombat",
            "target a: kube-apiserver failed: exit status: 1|\nwombat\nwombat",
            "etcd failed: not ready after 60 s|: refused\nwombat",
            "Propose(ChangeArguments { based_on: 2, yaml|: \"wombat\" })",
            "in the manifest set a, ClusterRole system:a (and 2 more) failed|: wombat failed: wombat",
            "a manifest object changed state set=\"a\" state=\"failed\" detail|=\"wombat\"",
            "the step a has failed, and no key was dropped|: wombat",
            "retrying|: Secret a/b cannot be rewritten: wombat",
            "etcd keeps exiting: its port is in use by nc at 127.0.0.1:2379|",
            "GET /readyz at 127.0.0.1:6443: connection closed|",
        ] {
            let (own, quoted) = marked.split_once('|').unwrap();
            assert_eq!(without_quote(&format!("{own}{quoted}")), own);
        }
    }
}
