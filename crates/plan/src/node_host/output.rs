//! What the logs of containerd and the kubelet show. Problems never quote them, because only admins may read a log.

pub(super) const SERVING_CERTIFICATE: &str = "pki/kubelet-server-current.pem";

/// The files that keep a kubelet from starting if they are damaged or outdated, and that it creates again.
pub const KUBELET_STATE_FILES: [&str; 7] = [
    "cpu_manager_state",
    "memory_manager_state",
    "dra_manager_state",
    "allocated_pods_state",
    "actuated_pods_state",
    "pod_status_manager_state",
    SERVING_CERTIFICATE,
];

/// With one of these, an error says nothing about a file's contents.
const HOST_FAULTS: [&str; 6] = [
    "no space left on device",
    "read-only file system",
    "input/output error",
    "too many open files",
    "out of memory",
    "cannot allocate memory",
];

fn blames_host(text: &str) -> bool {
    HOST_FAULTS.iter().any(|fault| text.contains(fault))
}

/// The files that a kubelet names as the cause of its exit.
pub(super) fn blamed_files(output: &str) -> impl Iterator<Item = &'static str> {
    KUBELET_STATE_FILES.into_iter().filter(move |file| {
        let mut lines = output.lines().filter(|line| !blames_host(line));
        lines.any(|line| blames_file(line, file))
    })
}

fn blames_file(line: &str, file: &str) -> bool {
    let unreadable = [
        "could not restore state",
        "could not initialize checkpoint manager",
        "failed to get checkpoint",
        "could not convert data from",
    ];
    // A policy that finds other CPUs or reservations than its checkpoint has does not name the file.
    let unnamed = match file {
        "cpu_manager_state" => line.contains("start cpu manager error"),
        "memory_manager_state" => line.contains("start memory manager error"),
        "dra_manager_state" => line.contains("remove DRA state file"),
        _ => false,
    };
    unnamed || (line.contains(file) && unreadable.iter().any(|text| line.contains(text)))
}

/// Whether containerd fails because of what it has stored.
pub(super) fn blames_state(output: &str) -> bool {
    let invalid = ["invalid database", "checksum error", "file size too small"];
    let refuses = output.lines().any(|line| {
        (line.contains("failed to load plugin") || line.starts_with("containerd: "))
            && invalid.iter().any(|text| line.contains(text))
            || line.contains("failed to recover state") && line.contains("is reserved for")
    });
    // Go prints the goroutine that crashed first.
    let crash = output
        .lines()
        .skip_while(|line| !line.starts_with("panic: ") && !line.starts_with("fatal error: "));
    let mut stack = crash
        .skip_while(|line| !line.starts_with("goroutine "))
        .take_while(|line| !line.is_empty());
    (refuses || stack.any(|line| line.contains("go.etcd.io/bbolt"))) && !blames_host(output)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SandboxFault {
    Host,
    Image,
    Network,
    State,
    Other,
}

/// The kubelet starts no new sandbox for a Pod until the failed one is torn down.
pub(super) fn fails_teardown(log: &str) -> bool {
    log.contains("failed to destroy network for sandbox")
}

/// The outcome of each attempt to start a sandbox, except for those that a Pod's own settings made fail.
pub(super) fn sandbox_starts(log: &str) -> impl Iterator<Item = Result<(), SandboxFault>> {
    let attempts = log
        .lines()
        .filter(|line| line.contains("RunPodSandbox for "));
    attempts.filter_map(|line| {
        let Some((_, error)) = line.split_once(" failed, error") else {
            return line.contains(" returns sandbox id ").then_some(Ok(()));
        };
        let has = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        if has(&["no runtime for", "sysctl", "/proc/sys/", "seccomp"]) {
            return None;
        }
        Some(Err(if blames_host(error) {
            SandboxFault::Host
        } else if has(&["sandbox image", "failed to pull image"]) {
            SandboxFault::Image
        } else if has(&["failed to setup network"]) {
            SandboxFault::Network
        } else if has(&["snapshot", "content digest", "invalid database"]) {
            SandboxFault::State
        } else {
            SandboxFault::Other
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_pull_is_recognized_before_and_since_containerd_2_3() {
        for error in ["failed to get sandbox image", "failed to pull image"] {
            let line = format!("RunPodSandbox for web failed, error: {error} pause: i/o timeout");
            assert!(
                sandbox_starts(&line).eq([Err(SandboxFault::Image)]),
                "{line}"
            );
        }
    }
}
