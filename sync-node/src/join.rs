//! The socket through which further ssh connections reach a running far node. Each of them starts another process at
//! the far end, which relays one attached lane to this socket.
//!
//! The socket is in the node's private directory, so only its user can connect. Its name is the node's random instance,
//! which only the near end knows. Another client of the same account therefore cannot join, even if a forced command
//! confines that client.
use std::io;
use std::os::fd::IntoRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use tokio::net::UnixListener;
use tokio::sync::mpsc;

use crate::Failure;
use crate::directory::is_node_directory;
use crate::relay::Target;

pub(super) fn socket_name(instance: u64) -> String {
    format!("{instance:0NAME_BYTES$x}")
}

/// Accepts connections in a task, and sends their sockets to `lanes`.
pub(super) fn listen(path: &Path, lanes: mpsc::Sender<UnixStream>) -> io::Result<()> {
    let listener = UnixListener::bind(path)?;
    let accept = async move {
        loop {
            let socket = listener.accept().await?.0.into_std()?;
            socket.set_nonblocking(false)?;
            if lanes.send(socket).await.is_err() {
                return io::Result::Ok(());
            }
        }
    };
    // After an error, the transfer continues with the lanes that it has.
    tokio::spawn(accept);
    Ok(())
}

/// The target of a process that joins a node. The client names the path, and must not reach any other kind of socket.
pub(super) fn target(path: &Path) -> Result<Target, Failure> {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let is_named = name.len() == NAME_BYTES && name.iter().all(u8::is_ascii_hexdigit);
    // A client that can write files could lead the path elsewhere with a symbolic link, also after this check. The
    // descriptor pins the file until the process ends.
    let opened = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).ok();
    let pinned = opened.map(|file| PathBuf::from(format!("/proc/self/fd/{}", file.into_raw_fd())));
    let is_of_node = |pinned: &PathBuf| {
        pinned.read_link().is_ok_and(|real| {
            real.file_name() == path.file_name() && real.parent().is_some_and(is_node_directory)
        })
    };
    let Some(pinned) = pinned.filter(|pinned| is_named && is_of_node(pinned)) else {
        return Err(Failure::general("this host does not run the temporary node that the connection is for"));
    };
    Ok(Target::Socket(pinned))
}

const NAME_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_the_socket_of_a_node_can_be_joined() {
        let space = tempfile::tempdir().unwrap();
        let node = space.path().join("dwcp-temporary-node.abcdef");
        fs::create_dir(&node).unwrap();
        let [own, outside, other] =
            [node.join(socket_name(1)), space.path().join(socket_name(2)), node.join("agent")];
        for path in [&own, &outside, &other] {
            fs::write(path, "").unwrap();
        }
        let link = node.join(socket_name(2));
        symlink(&outside, &link).unwrap();
        for path in [&outside, &other, &link, &node.join(socket_name(3))] {
            assert!(target(path).is_err(), "{path:?}");
        }
        let Ok(Target::Socket(pinned)) = target(&own) else { panic!("the node's own socket is refused") };
        fs::write(&outside, "outside").unwrap();
        fs::rename(&link, &own).unwrap();
        assert_eq!(fs::read(pinned).unwrap(), b"", "a link that replaces the path later has no effect");
    }
}
