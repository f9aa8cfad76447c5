//! Length-prefixed messages, as on swarm lanes and on the swarm socket, and the non-blocking connection to control
//! that carries them.
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::swarm::MESSAGE_BYTES_MAX;

pub(super) struct Stream {
    pub(super) socket: UnixStream,
    /// It is cleared when a read would block, and set again by poll(2).
    pub(super) is_readable: bool,
    received: Vec<u8>,
    queued: Vec<u8>,
}

impl Stream {
    pub(super) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self { socket, is_readable: true, received: Vec::new(), queued: Vec::new() })
    }

    /// Returns the next complete message, or `None` once the socket is empty.
    pub(super) fn receive(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some((prefix, rest)) = self.received.split_first_chunk() {
                let length = u32::from_le_bytes(*prefix) as usize;
                if length > MESSAGE_BYTES_MAX {
                    return Err(io::Error::other("a message is too long"));
                }
                if let Some(message) = rest.get(..length).map(<[u8]>::to_vec) {
                    self.received.drain(..PREFIX_BYTES + length);
                    return Ok(Some(message));
                }
            }
            if !self.is_readable {
                return Ok(None);
            }
            let mut bytes = [0; READ_BYTES];
            match self.socket.read(&mut bytes) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) => return Err(error),
            }
        }
    }

    /// Queues a message of at most `length_max` bytes.
    pub(super) fn send<'a>(&mut self, message: &impl Encoded<'a>, length_max: usize) {
        append_message(&mut self.queued, message, length_max);
    }

    /// The bytes that the socket has not taken yet.
    pub(super) fn backlog(&self) -> usize {
        self.queued.len()
    }

    /// Writes until the socket is full.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        while !self.queued.is_empty() {
            match self.socket.write(&self.queued) {
                Ok(count) => drop(self.queued.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        // A large answer must not keep its memory.
        self.queued.shrink_to(READ_BYTES);
        Ok(())
    }
}

/// Appends a message of at most `length_max` bytes, with its prefix.
pub(super) fn append_message<'a>(out: &mut Vec<u8>, message: &impl Encoded<'a>, length_max: usize) {
    let start = out.len();
    out.resize(start + PREFIX_BYTES + length_max, 0);
    let length = write_message(&mut out[start..], message);
    out.truncate(start + length);
}

/// Writes a message with its prefix to the start of `out`, and returns their length.
pub(crate) fn write_message<'a>(out: &mut [u8], message: &impl Encoded<'a>) -> usize {
    let (prefix, body) = out.split_at_mut(PREFIX_BYTES);
    let length = message.encode(body).expect("the sender bounds the fields of its messages");
    prefix.copy_from_slice(&(length as u32).to_le_bytes());
    PREFIX_BYTES + length
}

/// The length of a message precedes it.
pub(crate) const PREFIX_BYTES: usize = 4;
const READ_BYTES: usize = 16 << 10;
