//! Sends a request to the kernel over netlink(7), and returns the payloads of its response. This crate's netlink clients
//! encode and decode the payloads.
use std::error::Error;
use std::io;

use netlink_packet_core::{
    DefaultMessage, Emitable, NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NlasIterator,
};
use netlink_sys::Socket;

/// Requests one object. The inner error is the kernel's response, and the outer one means that there is no response.
pub(crate) fn get(protocol: i32, request: DefaultMessage) -> io::Result<io::Result<Vec<u8>>> {
    let socket = send(protocol, request, NLM_F_REQUEST)?;
    // The kernel queues the response before `send` returns.
    socket.set_nonblocking(true)?;
    match parse(&socket.recv_from_full()?.0)?.payload {
        NetlinkPayload::InnerMessage(response) => Ok(Ok(response.payload().to_vec())),
        NetlinkPayload::Error(error) => Ok(Err(error.to_io())),
        _ => Err(invalid("unexpected netlink message")),
    }
}

/// Requests all objects of one kind.
pub(crate) fn dump(protocol: i32, request: DefaultMessage) -> io::Result<Vec<Vec<u8>>> {
    let socket = send(protocol, request, NLM_F_REQUEST | NLM_F_DUMP)?;
    let mut payloads = Vec::new();
    for _ in 0..DATAGRAMS_MAX {
        let (datagram, _) = socket.recv_from_full()?;
        let mut offset = 0;
        while offset < datagram.len() {
            let message = parse(&datagram[offset..])?;
            offset += (message.header.length as usize).next_multiple_of(ALIGNMENT_BYTES);
            match message.payload {
                NetlinkPayload::InnerMessage(object) => payloads.push(object.payload().to_vec()),
                NetlinkPayload::Done(_) => return Ok(payloads),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => return Err(invalid("unexpected netlink message")),
            }
        }
    }
    Err(invalid(format!("the netlink response has more than {DATAGRAMS_MAX} datagrams")))
}

/// Encodes a request of the type `kind`, such as `RTM_GETROUTE`.
pub(crate) fn request(kind: u16, payload: &impl Emitable) -> io::Result<DefaultMessage> {
    let mut bytes = Vec::new();
    payload.emit(&mut bytes).map_err(invalid)?;
    Ok(DefaultMessage::new(kind, bytes))
}

/// The value of one attribute in a list. The others are not decoded, so an option of another program's qdisc or filter
/// cannot cause an error.
pub(crate) fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let found = NlasIterator::new(attributes).ok()?.find(|attribute| attribute.kind_bare() == kind)?;
    Some(found.value())
}

/// The error for a message that cannot be encoded or decoded.
pub(crate) fn invalid(cause: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

fn send(protocol: i32, request: DefaultMessage, flags: u16) -> io::Result<Socket> {
    let mut bytes = Vec::new();
    NetlinkMessage::new(NetlinkHeader::new(flags, 0, 0), request.into()).emit(&mut bytes).map_err(invalid)?;
    let socket = Socket::new(protocol)?;
    socket.send(&bytes, 0)?;
    Ok(socket)
}

fn parse(bytes: &[u8]) -> io::Result<NetlinkMessage<DefaultMessage>> {
    NetlinkMessage::deserialize(bytes).map_err(invalid)
}

/// `NLMSG_ALIGNTO` (include/uapi/linux/netlink.h).
const ALIGNMENT_BYTES: usize = 4;
const DATAGRAMS_MAX: usize = 1024;
