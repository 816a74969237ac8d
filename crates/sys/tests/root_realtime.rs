//! Real-time priority: where the thread's own cgroup has no budget for it, and of what a thread starts. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use khactl_sys::clock::monotonic;
use khactl_sys::realtime::{Permit, fifo_thread, fifo_thread_and_started, uninterrupted};

#[test]
fn a_group_without_a_budget_is_given_one() {
    let cpu = Path::new("/sys/fs/cgroup/cpu");
    let group = cpu.join(format!("khactl-test-{}", std::process::id()));
    // Without the old cpu hierarchy there are no budgets, and root is granted at once.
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
        // The kernel keeps a thread in its group for a moment after its end.
        let end = monotonic() + Duration::from_secs(10);
        while let Err(error) = std::fs::remove_dir(&group) {
            assert!(monotonic() < end, "{}: {error}", group.display());
            std::thread::yield_now();
        }
        assert_ne!(budget.trim(), "0");
    }
    assert_eq!(granted, Permit::Granted);
}

#[test]
fn what_a_thread_starts_has_its_priority_only_if_that_was_asked_for() {
    let of_child = || {
        let told = Command::new("cat").arg("/proc/self/stat").output();
        priority(&String::from_utf8(told.expect("cat runs").stdout).expect("text"))
    };
    let started = |ask: fn(i32) -> Permit| {
        let thread = std::thread::spawn(move || (ask(3), of_child()));
        thread.join().expect("no panic")
    };
    assert_eq!(started(fifo_thread), (Permit::Granted, 0));
    assert_eq!(started(fifo_thread_and_started), (Permit::Granted, 3));
}

#[test]
fn work_that_is_not_to_be_interrupted_has_real_time_priority_and_nothing_after_it() {
    // As in khavip, another thread has seen to the group's budget.
    let budget = std::thread::spawn(|| fifo_thread(1)).join();
    assert_eq!(budget.expect("no panic"), Permit::Granted);
    let own = || priority(&std::fs::read_to_string("/proc/thread-self/stat").expect("readable"));
    assert_eq!([own(), uninterrupted(own), own()], [0, 1, 0]);
}

/// The fortieth field of a `stat`, after a name in brackets.
fn priority(stat: &str) -> u32 {
    let (_, fields) = stat.rsplit_once(')').expect("a name");
    let priority = fields.split_whitespace().nth(37).expect("enough fields");
    priority.parse().expect("a number")
}
