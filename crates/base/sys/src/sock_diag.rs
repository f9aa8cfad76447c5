//! Looks up the owner of a local TCP socket through sock_diag(7). Control uses it to identify the user behind a
//! loopback request.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

use crate::netlink::{HEADER_BYTES, read_u16, read_u32, write_header};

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
    let protocol = SockProtocol::NetlinkSockDiag;
    let socket = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    send(socket.as_raw_fd(), &request(client, server), MsgFlags::empty())?;
    let mut response = [0; RESPONSE_BYTES_MAX];
    // The kernel queues the response before `send` returns.
    let length = recv(socket.as_raw_fd(), &mut response, MsgFlags::MSG_DONTWAIT)?;
    Ok(read(&response[..length]).unwrap_or_default())
}

/// `struct inet_diag_req_v2` of include/uapi/linux/inet_diag.h.
fn request(client: SocketAddr, server: SocketAddr) -> [u8; HEADER_BYTES + 56] {
    let mut bytes = [0; HEADER_BYTES + 56];
    write_header(&mut bytes, SOCK_DIAG_BY_FAMILY, 0);
    let body = &mut bytes[HEADER_BYTES..];
    let client_ip = client.ip().to_canonical();
    let family = if client_ip.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    body[0] = family as u8;
    body[1] = libc::IPPROTO_TCP as u8;
    body[2] = 1 << (INET_DIAG_TOS - 1);
    body[4..8].fill(0xff);
    body[8..10].copy_from_slice(&client.port().to_be_bytes());
    body[10..12].copy_from_slice(&server.port().to_be_bytes());
    for (at, ip) in [(12, client_ip), (28, server.ip().to_canonical())] {
        match ip {
            IpAddr::V4(ip) => body[at..at + 4].copy_from_slice(&ip.octets()),
            IpAddr::V6(ip) => body[at..at + 16].copy_from_slice(&ip.octets()),
        }
    }
    // INET_DIAG_NOCOOKIE
    body[48..56].fill(0xff);
    bytes
}

/// Parses `struct inet_diag_msg`. The kernel reports a closed socket with UID 0 and no inode, so a client that closes
/// right after its request must not be mistaken for root. The inode check is reliable because the kernel reads the UID
/// first.
fn read(response: &[u8]) -> Option<Owner> {
    if read_u16(response, 4)? != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    let body = response.get(HEADER_BYTES..)?;
    let (user, inode) = (read_u32(body, 64)?, read_u32(body, 68)?);
    let dscp = tos(body.get(72..)?).unwrap_or_default() >> 2;
    Some(Owner { user: (inode != 0).then_some(user), dscp })
}

/// Finds `IP_TOS`, which IPv6 sockets also have, among the netlink attributes (`struct nlattr`).
fn tos(mut attributes: &[u8]) -> Option<u8> {
    while read_u16(attributes, 2)? != INET_DIAG_TOS {
        let length = usize::from(read_u16(attributes, 0)?);
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
    attributes.get(4).copied()
}

/// include/uapi/linux/sock_diag.h
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// include/uapi/linux/inet_diag.h
const INET_DIAG_TOS: u16 = 5;
const RESPONSE_BYTES_MAX: usize = 4096;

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
        assert_eq!(read(&[255; HEADER_BYTES + 72]), None);
    }
}
