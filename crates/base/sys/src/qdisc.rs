//! Lists the qdiscs of this network namespace through rtnetlink(7) (RTM_GETQDISC). The dataplane uses it to find the
//! interfaces that honour earliest departure times.
pub mod filters;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsRawFd;

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

use crate::netlink::{HEADER_BYTES, NLMSG_ERROR, read_u16, read_u32, write_header};

/// One queueing discipline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discipline {
    /// Index of the interface.
    pub interface: u32,
    /// Its own handle.
    pub handle: u32,
    /// Handle of the class or discipline above it; [`ROOT`] for the interface's own.
    pub parent: u32,
    /// Such as `fq` or `mq`.
    pub kind: String,
}

/// Lists all qdiscs. An interface without a queue has none, or one of the kind `noqueue`.
///
/// # Errors
/// The system's error; [`io::ErrorKind::InvalidData`] for a malformed response.
pub fn disciplines() -> io::Result<Vec<Discipline>> {
    dump(&request(), RTM_NEWQDISC, discipline)
}

/// Sends a dump request, and parses each message of type `wanted` in the answer.
fn dump<T>(request: &[u8], wanted: u16, parse: fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    let socket =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    send(socket.as_raw_fd(), request, MsgFlags::empty())?;
    let mut found = Vec::new();
    let mut buffer = vec![0; ANSWER_BYTES_MAX];
    for _ in 0..ANSWERS_MAX {
        let length = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        if take(&buffer[..length], wanted, parse, &mut found)? {
            break;
        }
    }
    Ok(found)
}

/// The interfaces on which every packet passes through `fq`, either as the root qdisc or on every queue under `mq`.
#[must_use]
pub fn with_fq(disciplines: &[Discipline]) -> BTreeSet<u32> {
    let mut leaves: BTreeMap<u32, bool> = BTreeMap::new();
    for one in disciplines.iter().filter(|one| one.parent != INGRESS && one.kind != "mq") {
        let is_all = leaves.entry(one.interface).or_insert(true);
        *is_all &= one.kind == "fq";
    }
    leaves.into_iter().filter_map(|(interface, is_all)| is_all.then_some(interface)).collect()
}

fn request() -> [u8; HEADER_BYTES + TCMSG_BYTES] {
    let mut bytes = [0; HEADER_BYTES + TCMSG_BYTES];
    write_header(&mut bytes, RTM_GETQDISC, NLM_F_DUMP);
    bytes
}

/// Parses the messages of one datagram and returns whether the dump is complete.
fn take<T>(
    mut bytes: &[u8],
    wanted: u16,
    parse: fn(&[u8]) -> Option<T>,
    found: &mut Vec<T>,
) -> io::Result<bool> {
    while !bytes.is_empty() {
        let length = read_u32(bytes, 0).ok_or_else(short)? as usize;
        let kind = read_u16(bytes, 4).ok_or_else(short)?;
        if length < HEADER_BYTES || length > bytes.len() {
            return Err(short());
        }
        let body = &bytes[HEADER_BYTES..length];
        match kind {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => {
                let code = read_u32(body, 0).ok_or_else(short)? as i32;
                return if code == 0 {
                    Ok(true)
                } else {
                    Err(io::Error::from_raw_os_error(code.wrapping_neg()))
                };
            }
            _ if kind == wanted => found.extend(parse(body)),
            _ => {}
        }
        bytes = &bytes[length.next_multiple_of(4).min(bytes.len())..];
    }
    Ok(false)
}

fn discipline(body: &[u8]) -> Option<Discipline> {
    let (interface, handle, parent) = (read_u32(body, 4)?, read_u32(body, 8)?, read_u32(body, 12)?);
    Some(Discipline { interface, handle, parent, kind: text(attribute(body, TCA_KIND)?) })
}

/// Decodes a NUL-terminated attribute.
fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.split(|&byte| byte == 0).next().unwrap_or_default()).into_owned()
}

/// Returns the value of an attribute that follows a `struct tcmsg`.
fn attribute(body: &[u8], wanted: u16) -> Option<&[u8]> {
    let mut attributes = body.get(TCMSG_BYTES..)?;
    while attributes.len() >= ATTRIBUTE_BYTES {
        let (length, kind) = (usize::from(read_u16(attributes, 0)?), read_u16(attributes, 2)?);
        let value = attributes.get(ATTRIBUTE_BYTES..length)?;
        if kind == wanted {
            return Some(value);
        }
        attributes = &attributes[length.next_multiple_of(4).min(attributes.len())..];
    }
    None
}

fn short() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "truncated rtnetlink message")
}

/// Parent of an interface's own discipline (TC_H_ROOT, include/uapi/linux/pkt_sched.h).
pub const ROOT: u32 = u32::MAX;
/// Parent of `ingress` and `clsact`, which queue nothing.
const INGRESS: u32 = 0xffff_fff1;
/// include/uapi/linux/netlink.h and rtnetlink.h.
const TCMSG_BYTES: usize = 20;
const ATTRIBUTE_BYTES: usize = 4;
const NLM_F_DUMP: u16 = 0x300;
const NLMSG_DONE: u16 = 3;
const RTM_NEWQDISC: u16 = 36;
const RTM_GETQDISC: u16 = 38;
const TCA_KIND: u16 = 1;
const ANSWER_BYTES_MAX: usize = 64 << 10;
const ANSWERS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn one(interface: u32, parent: u32, kind: &str) -> Discipline {
        Discipline { interface, handle: 0x1_0000, parent, kind: kind.into() }
    }

    #[test]
    fn every_queue_must_use_fq() {
        let found = [
            one(1, ROOT, "noqueue"),
            one(2, ROOT, "fq"),
            one(2, INGRESS, "clsact"),
            one(3, ROOT, "mq"),
            one(3, 0x1_0001, "fq"),
            one(3, 0x1_0002, "fq"),
            one(4, ROOT, "mq"),
            one(4, 0x1_0001, "fq"),
            one(4, 0x1_0002, "pfifo_fast"),
        ];
        assert_eq!(with_fq(&found), BTreeSet::from([2, 3]));
    }

    #[test]
    fn the_kernel_answers() {
        let found = disciplines().expect("every namespace may be asked");
        assert!(found.iter().all(|one| one.interface > 0 && !one.kind.is_empty()), "{found:?}");
    }

    #[test]
    fn damaged_answers_are_refused() {
        for bytes in [&[1_u8][..], &[255, 0, 0, 0, 36, 0, 0, 0], &[0; 16]] {
            assert!(take(bytes, RTM_NEWQDISC, discipline, &mut Vec::new()).is_err(), "{bytes:?}");
        }
        let mut message = vec![0; HEADER_BYTES + TCMSG_BYTES + 4];
        let length = message.len() as u32;
        message[..4].copy_from_slice(&length.to_ne_bytes());
        message[4..6].copy_from_slice(&RTM_NEWQDISC.to_ne_bytes());
        // An attribute whose length exceeds the message.
        message[HEADER_BYTES + TCMSG_BYTES..].copy_from_slice(&[0xff, 0, 1, 0]);
        let mut found = Vec::new();
        assert!(!take(&message, RTM_NEWQDISC, discipline, &mut found).unwrap() && found.is_empty());
    }
}
