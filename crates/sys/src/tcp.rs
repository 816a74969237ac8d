//! What the kernel knows about a TCP connection.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// How many milliseconds ago a connection last carried data, in each direction. Acknowledgements and keepalives do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Idle {
    pub sent_ms: u32,
    pub received_ms: u32,
}

/// Fails if the socket is not a TCP socket.
pub fn idle(socket: impl AsFd) -> io::Result<Idle> {
    // SAFETY: the structure holds only numbers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of_val(&info)).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open, and the kernel writes at most `length` bytes, which is the size of `info`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut length,
        )
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Idle {
        sent_ms: info.tcpi_last_data_sent,
        received_ms: info.tcpi_last_data_recv,
    })
}
