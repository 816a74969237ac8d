//! Tests that another process's packet sockets are duplicated, tracked and released.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use khactl_agent_vip::spare_sockets::SpareSockets;
use khactl_sys::packet::frame_socket;
use khactl_sys::pidfd::PidFd;

/// Makes the test binary run as the helper process.
const ROLE: &str = "KHACTL_TEST_HAS_PACKET_SOCKETS";
const TEST: &str =
    "spare_sockets::the_packet_sockets_of_another_process_are_held_as_long_as_it_has_them";
const LOOPBACK: u32 = 1;

/// A helper process that performs one step per line on its stdin.
struct Helper {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Helper {
    fn start() -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", TEST, "--nocapture"])
            .env(ROLE, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        Self {
            child,
            stdin,
            stdout: BufReader::new(stdout),
        }
    }

    /// Waits until the helper has finished its step.
    fn done(&mut self) {
        let mut line = String::new();
        while !line.trim_end().ends_with("done") {
            line.clear();
            assert!(self.stdout.read_line(&mut line).unwrap() > 0, "it ended");
        }
    }

    fn next(&mut self) {
        writeln!(self.stdin, "go on").unwrap();
        self.done();
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _gone = self.child.wait();
    }
}

/// The body of the helper process.
fn run_helper() {
    let finish_step = || {
        println!("done");
        std::io::stdin().read_line(&mut String::new()).unwrap();
    };
    let first = frame_socket(LOOPBACK).unwrap();
    let _second = frame_socket(LOOPBACK).unwrap();
    finish_step();
    drop(first);
    finish_step();
    let _third = frame_socket(LOOPBACK).unwrap();
    finish_step();
}

#[test]
fn the_packet_sockets_of_another_process_are_held_as_long_as_it_has_them() {
    if std::env::var_os(ROLE).is_some() {
        return run_helper();
    }
    let mut helper = Helper::start();
    helper.done();
    let pid = helper.child.id();
    let pidfd = PidFd::open(pid).unwrap();
    let mut spare = SpareSockets::default();
    spare.follow(pid, &pidfd);
    assert_eq!(spare.len(), 2, "and nothing else of what it has open");
    spare.follow(pid, &pidfd);
    assert_eq!(spare.len(), 2, "nothing has changed");
    // The duplicate keeps the closed socket listed, so the close is noticed only at the next change to the list.
    helper.next();
    helper.next();
    spare.follow(pid, &pidfd);
    assert_eq!(spare.len(), 2, "one of them is another one");
    drop(helper);
    spare.follow(pid, &pidfd);
    assert!(spare.is_empty(), "it has ended");
}
