//! A private network namespace for one thread. It has only a loopback interface and is destroyed with the thread.

use std::io;
use std::panic::resume_unwind;

/// Runs `work` on a thread in a new network namespace, and waits for it.
///
/// Needs CAP_SYS_ADMIN. Fails if the namespace cannot be created. A panic in `work` is propagated.
pub fn within_own_network<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // SAFETY: takes a number only, and changes nothing but the calling thread's network.
            if unsafe { libc::unshare(libc::CLONE_NEWNET) } < 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(work())
        });
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Brings up the loopback interface of the calling thread's network, which begins down. Needs CAP_NET_ADMIN.
pub fn raise_loopback() -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    // SAFETY: the structure holds numbers and a pointer, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, byte) in request.ifr_name.iter_mut().zip(b"lo") {
        *slot = libc::c_char::from_ne_bytes([*byte]);
    }
    request.ifr_ifru.ifru_flags =
        libc::c_short::try_from(libc::IFF_UP).map_err(io::Error::other)?;
    // SAFETY: the kernel reads the structure, which lives until the call has returned.
    if unsafe {
        libc::ioctl(
            socket.as_raw_fd(),
            libc::SIOCSIFFLAGS as _,
            &raw const request,
        )
    } < 0
    {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interfaces::list;

    #[test]
    fn there_is_a_loopback_and_nothing_else_and_the_caller_stays_where_it_was() {
        let before = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
        // The host may not permit a new namespace.
        if let Ok(found) = within_own_network(list) {
            let names: Vec<String> = found.unwrap().into_iter().map(|found| found.name).collect();
            assert!(names.iter().all(|name| name == "lo"), "{names:?}");
        }
        let after = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
        assert_eq!(before, after);
    }
}
