//! Looks up the owner of a local TCP socket through sock_diag(7). Control uses it to identify the user behind a
//! loopback request.
use std::io;
use std::net::SocketAddr;

use netlink_packet_core::DefaultMessage;
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SOCK_DIAG_BY_FAMILY};
use sock_diag_core::{Emitable, Parseable};

use crate::netlink;

/// The owner of a socket. The default value means unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Owner {
    /// The owning user's ID in this process's user namespace, or `None` if the socket has been closed.
    pub user: Option<u32>,
    /// The DSCP of the socket's outgoing packets.
    pub dscp: u8,
}

/// Looks up the socket that connects `client` to `server`.
///
/// # Errors
/// The system's error if sock_diag(7) is unavailable or not permitted.
pub fn owner(client: SocketAddr, server: SocketAddr) -> io::Result<Owner> {
    let response = netlink::get(libc::NETLINK_SOCK_DIAG, request(client, server))?;
    // The kernel responds with an error if this network namespace has no such socket.
    Ok(response.ok().and_then(|payload| read(&payload)).unwrap_or_default())
}

fn request(client: SocketAddr, server: SocketAddr) -> DefaultMessage {
    let source_address = client.ip().to_canonical();
    let request = InetRequest {
        family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        // An IPv6 socket has `IP_TOS` too.
        extensions: ExtensionFlags::TOS,
        states: StateFlags::all(),
        socket_id: SocketId {
            source_address,
            source_port: client.port(),
            destination_address: server.ip().to_canonical(),
            destination_port: server.port(),
            interface_id: 0,
            cookie: INET_DIAG_NOCOOKIE,
        },
    };
    let mut payload = vec![0; request.buffer_len()];
    request.emit(&mut payload);
    DefaultMessage::new(SOCK_DIAG_BY_FAMILY, payload)
}

/// The kernel reports a closed socket with UID 0 and no inode, so a client that closes right after its request must not
/// be mistaken for root. The inode check is reliable because the kernel reads the UID first.
fn read(payload: &[u8]) -> Option<Owner> {
    let InetResponse { header, nlas } = InetResponse::parse(payload).ok()?;
    let tos = nlas.iter().find_map(|attribute| if let Nla::Tos(tos) = attribute { Some(*tos) } else { None });
    Some(Owner { user: (header.inode != 0).then_some(header.uid), dscp: tos.unwrap_or_default() >> 2 })
}

/// include/uapi/linux/inet_diag.h
const INET_DIAG_NOCOOKIE: [u8; 8] = [0xff; 8];

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::time::{Duration, Instant};

    use nix::sys::socket::{setsockopt, sockopt};

    #[test]
    fn socket_has_an_owner_until_closed() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (accepted, client) = listener.accept().unwrap();
            let server = accepted.local_addr().unwrap();
            let found = match owner(client, server) {
                Ok(found) => found,
                Err(error) => return println!("skipped: no sock_diag here: {error}"),
            };
            let user = Some(nix::unistd::geteuid().as_raw());
            assert_eq!(found, Owner { user, dscp: 0 });
            setsockopt(&stream, sockopt::Ipv4Tos, &(43 << 2)).unwrap();
            assert_eq!(owner(client, server).unwrap(), Owner { user, dscp: 43 });
            drop(stream);
            // A child process that another test has forked keeps the socket open until it calls exec. The kernel lists
            // a closed socket for a minute, so the wait cannot hide a wrong owner.
            let deadline = Instant::now() + Duration::from_secs(5);
            while owner(client, server).unwrap().user.is_some() {
                assert!(Instant::now() < deadline, "a closed socket must not appear as root's");
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    #[test]
    fn malformed_response_has_no_owner() {
        assert_eq!(read(&[]), None);
        assert_eq!(read(&[255; 72]), None);
    }
}
