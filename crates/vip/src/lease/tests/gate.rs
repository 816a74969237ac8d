//! A gate that the kernel does not open or close.

use super::*;

#[test]
fn a_holder_whose_gate_does_not_open_leaves_the_lease_to_others() {
    let cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    cluster.ports[usize::from(first) - 1].state().refuse = true;
    cluster.await_holder(Some(first));
    cluster.assert_never_two();
}

#[test]
fn a_gate_that_does_not_close_is_closed_again_before_its_deadline_and_nothing_is_released_early() {
    let cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    let port = &cluster.ports[usize::from(first) - 1];
    port.state().stuck = 5;
    let earned = || cluster.handle(first).status().deadline_boottime_ns;
    let deadline = earned();
    cluster.handle(first).hand_over(None);
    until("the gate to be closed at last", || {
        let state = port.state();
        state.stuck == 0
            && state
                .intervals
                .last()
                .is_some_and(|open| open.1 <= boottime_ns())
    });
    let closed = port.state().intervals.last().expect("was open").1;
    assert!(closed < deadline, "it did not wait for the deadline");
    // On a busy machine, the first host may reacquire it after its post-handover delay.
    cluster.await_holder(None);
    cluster.assert_never_two();
}

#[test]
fn a_stopping_thread_waits_for_the_deadline_of_a_gate_that_it_cannot_close() {
    let mut cluster = Cluster::start(3);
    let first = cluster.await_holder(None);
    let index = usize::from(first) - 1;
    cluster.ports[index].state().stuck = usize::MAX;
    let handle = cluster.handles[index].take().expect("runs");
    let deadline = handle.status().deadline_boottime_ns;
    assert!(handle.shutdown(DEADLINE), "ends in time");
    assert!(
        boottime_ns() >= deadline,
        "nobody else would have closed it"
    );
    assert!(!cluster.ports[index].state().address);
    cluster.await_holder(Some(first));
    cluster.assert_never_two();
}
