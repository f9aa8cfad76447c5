//! Passes a pairing connection to control, so that an invitation needs no port but the peer port. The dataplane
//! neither authenticates such a connection nor reads more than its preface. Used by [`super::event_loop`].
use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

/// Never blocks. It fails if control is down, or if control's queue is full.
pub(super) fn pass_to_control(socket: &Path, stream: &TcpStream) -> io::Result<()> {
    let control = UnixDatagram::unbound()?;
    control.set_nonblocking(true)?;
    control.connect(socket)?;
    dwcp_sys::fd_passing::send(control.as_fd(), &[0], &[stream.as_fd()]).map(drop).map_err(io::Error::other)
}
