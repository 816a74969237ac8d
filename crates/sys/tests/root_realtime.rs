//! Tests cgroup budgets for real-time priority, and its inheritance. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use khactl_sys::realtime::{Privilege, fifo_thread, fifo_thread_and_children, uninterrupted};

#[test]
fn a_group_without_a_budget_is_given_one() {
    let cpu = Path::new("/sys/fs/cgroup/cpu");
    let group = cpu.join(format!("khactl-test-{}", std::process::id()));
    // Without the cgroup v1 cpu controller there are no budgets, and root always gets the priority.
    let has_groups = cpu.join("cpu.rt_runtime_us").exists();
    if has_groups {
        std::fs::create_dir(&group).expect("a cgroup");
    }
    let inside = group.clone();
    let granted = std::thread::spawn(move || {
        if has_groups {
            let thread = std::fs::read_link("/proc/thread-self").expect("this thread");
            let id = thread.file_name().expect("its number").to_string_lossy();
            std::fs::write(inside.join("tasks"), id.as_bytes()).expect("moved");
            let budget = std::fs::read_to_string(inside.join("cpu.rt_runtime_us"));
            assert_eq!(budget.expect("readable").trim(), "0");
        }
        fifo_thread(1)
    })
    .join()
    .expect("no panic");
    if has_groups {
        let budget = std::fs::read_to_string(group.join("cpu.rt_runtime_us")).expect("readable");
        // A thread stays in its group briefly after it exits.
        let end = monotonic() + Duration::from_secs(10);
        while let Err(error) = std::fs::remove_dir(&group) {
            assert!(monotonic() < end, "{}: {error}", group.display());
            std::thread::yield_now();
        }
        assert_ne!(budget.trim(), "0");
    }
    assert_eq!(granted, Privilege::Granted);
}

#[test]
fn children_inherit_the_priority_only_on_request() {
    let of_child = || {
        let output = Command::new("cat").arg("/proc/self/stat").output();
        priority(&String::from_utf8(output.expect("cat runs").stdout).expect("text"))
    };
    let started = |ask: fn(i32) -> Privilege| {
        let thread = std::thread::spawn(move || (ask(3), of_child()));
        thread.join().expect("no panic")
    };
    assert_eq!(started(fifo_thread), (Privilege::Granted, 0));
    assert_eq!(started(fifo_thread_and_children), (Privilege::Granted, 3));
}

#[test]
fn uninterrupted_raises_the_priority_only_during_the_work() {
    // As in khavip, another thread has seen to the group's budget.
    let budget = std::thread::spawn(|| fifo_thread(1)).join();
    assert_eq!(budget.expect("no panic"), Privilege::Granted);
    let own = || priority(&std::fs::read_to_string("/proc/thread-self/stat").expect("readable"));
    assert_eq!([own(), uninterrupted(own), own()], [0, 1, 0]);
}

/// The fortieth field of a `stat`, after a name in brackets.
fn priority(stat: &str) -> u32 {
    let (_, fields) = stat.rsplit_once(')').expect("a name");
    let priority = fields.split_whitespace().nth(37).expect("enough fields");
    priority.parse().expect("a number")
}
