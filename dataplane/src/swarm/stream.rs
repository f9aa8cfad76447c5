//! A non-blocking socket that carries length-prefixed messages, in TLS records if it has keys. Lanes and the connection
//! to control use it.
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::codec::{CodecError, Encoded};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::epoll::EpollFlags;

use super::poller::{Poller, Readiness};
use crate::tls_record::{
    BODY_MAX, HEADER_LENGTH, LaneSecrets, Opened, Opener, RecordError, Sealer, sealed_length,
};

pub(super) struct Stream {
    pub(super) socket: OwnedFd,
    readiness: Arc<Readiness>,
    keys: Option<Keys>,
    message_bytes_max: usize,
    /// Received plaintext.
    plain: Buffer,
    has_received: bool,
    /// Messages that have not been sealed or written yet.
    queued: Buffer,
}

struct Keys {
    sealer: Sealer,
    opener: Opener,
    inbound: Buffer,
    outbound: Buffer,
}

/// Why a stream or a link is closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the other side closed the connection")]
    Closed,
    #[error("{0}")]
    Record(#[from] RecordError),
    #[error("{0}")]
    Frame(#[from] CodecError),
    #[error("protocol violation: {0}")]
    Violation(&'static str),
    #[error("the TLS key has reached its usage limit")]
    Retired,
    #[error("the other side does not respond")]
    Silent,
    #[error("{0}")]
    Dial(String),
    #[error("the peer was removed from the configuration")]
    Removed,
    #[error("this node has started or stopped forwarding")]
    Replaced,
}

impl Stream {
    pub(super) fn new(
        socket: OwnedFd,
        secrets: Option<&LaneSecrets>,
        message_bytes_max: usize,
        poller: &mut Poller,
    ) -> Result<Self, LinkError> {
        fcntl(&socket, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(io::Error::from)?;
        let keys = match secrets {
            None => None,
            Some(secrets) => Some(Keys {
                sealer: Sealer::new(&secrets.send)?,
                opener: Opener::new(&secrets.receive)?,
                inbound: Buffer::new(READ_BYTES),
                outbound: Buffer::new(0),
            }),
        };
        let readiness = poller.add(&socket, EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT)?;
        let plain = Buffer::new(PREFIX_BYTES + message_bytes_max + READ_BYTES);
        Ok(Self {
            socket,
            readiness,
            keys,
            message_bytes_max,
            plain,
            has_received: false,
            queued: Buffer::new(0),
        })
    }

    /// Returns the next complete message, or `None` once the socket is empty.
    pub(super) fn receive(&mut self) -> Result<Option<&[u8]>, LinkError> {
        loop {
            if let Some(prefix) = self.plain.bytes().first_chunk() {
                let length = u32::from_le_bytes(*prefix) as usize;
                if length > self.message_bytes_max {
                    return Err(LinkError::Violation("a message is too long"));
                }
                if self.plain.bytes().len() >= PREFIX_BYTES + length {
                    return Ok(Some(&self.plain.take(PREFIX_BYTES + length)[PREFIX_BYTES..]));
                }
            }
            if !self.fill()? {
                return Ok(None);
            }
        }
    }

    /// Whether any bytes have arrived since the previous call.
    pub(super) fn take_activity(&mut self) -> bool {
        std::mem::take(&mut self.has_received)
    }

    /// Queues a message of at most `length_max` bytes.
    pub(super) fn send<'a>(&mut self, message: &impl Encoded<'a>, length_max: usize) {
        let (prefix, body) = self.queued.reserve(PREFIX_BYTES + length_max).split_at_mut(PREFIX_BYTES);
        let length = message.encode(body).expect("the sender bounds the fields of its messages");
        prefix.copy_from_slice(&(length as u32).to_le_bytes());
        self.queued.end += PREFIX_BYTES + length;
    }

    /// The bytes that the socket has not taken yet.
    pub(super) fn backlog(&self) -> usize {
        self.queued.bytes().len() + self.keys.as_ref().map_or(0, |keys| keys.outbound.bytes().len())
    }

    /// Whether the socket has taken everything, and has not refused a write since.
    pub(super) fn is_drained(&self) -> bool {
        self.backlog() == 0 && self.readiness.writable.is_set()
    }

    /// Writes until the socket is full.
    pub(super) fn flush(&mut self) -> Result<(), LinkError> {
        while self.backlog() > 0 && self.readiness.writable.is_set() {
            let buffer = match &mut self.keys {
                None => &mut self.queued,
                Some(keys) => {
                    if keys.outbound.bytes().is_empty() {
                        self.queued.start += keys.seal(self.queued.bytes())?;
                    }
                    &mut keys.outbound
                }
            };
            match nix::unistd::write(&self.socket, buffer.bytes()) {
                Ok(count) => buffer.start += count,
                Err(Errno::EAGAIN) => self.readiness.writable.clear(),
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(io::Error::from(errno).into()),
            }
        }
        // A burst of announcements must not keep its memory.
        if self.queued.bytes().is_empty() && self.queued.bytes.len() > 2 * SEAL_BYTES {
            self.queued = Buffer::new(0);
        }
        Ok(())
    }

    /// Opens one record or reads once. Returns false if the socket is empty.
    fn fill(&mut self) -> Result<bool, LinkError> {
        let buffer = match &mut self.keys {
            None => &mut self.plain,
            Some(keys) => {
                if keys.open(&mut self.plain)? {
                    return Ok(true);
                }
                &mut keys.inbound
            }
        };
        if !self.readiness.readable.is_set() {
            return Ok(false);
        }
        match nix::unistd::read(&self.socket, buffer.spare()) {
            Ok(0) => return Err(LinkError::Closed),
            Ok(count) => (buffer.end, self.has_received) = (buffer.end + count, true),
            Err(Errno::EAGAIN) => self.readiness.readable.clear(),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(io::Error::from(errno).into()),
        }
        Ok(true)
    }
}

impl Keys {
    /// Seals the start of `plain`, and returns its length. A retired key ends the link, which is then dialled again.
    fn seal(&mut self, plain: &[u8]) -> Result<usize, LinkError> {
        if self.sealer.needs_retirement() || self.opener.needs_retirement() {
            return Err(LinkError::Retired);
        }
        let plain = &plain[..plain.len().min(SEAL_BYTES)];
        let length = self.sealer.seal(plain, self.outbound.reserve(sealed_length(plain.len())))?;
        self.outbound.end += length;
        Ok(plain.len())
    }

    /// Decrypts one record. Returns false if no complete record is buffered.
    fn open(&mut self, plain: &mut Buffer) -> Result<bool, LinkError> {
        let Some(header) = self.inbound.bytes().first_chunk::<HEADER_LENGTH>() else { return Ok(false) };
        let length = Opener::record_length(header)?;
        if self.inbound.bytes().len() < length {
            return Ok(false);
        }
        match self.opener.open(self.inbound.take(length), plain.spare())? {
            // A run of empty records would never complete a message, and so never end the caller's batch.
            Opened::Data(0) => return Err(LinkError::Violation("a TLS record is empty")),
            Opened::Data(count) => plain.end += count,
            Opened::CloseNotify => return Err(LinkError::Closed),
        }
        Ok(true)
    }
}

/// A byte buffer that is consumed from the front.
struct Buffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
}

impl Buffer {
    fn new(length: usize) -> Self {
        Self { bytes: vec![0; length].into(), start: 0, end: 0 }
    }

    fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    fn take(&mut self, count: usize) -> &mut [u8] {
        self.start += count;
        &mut self.bytes[self.start - count..self.start]
    }

    /// Space for at least one record. The buffer then holds less than one message or record, so it does not grow.
    fn spare(&mut self) -> &mut [u8] {
        self.reserve(HEADER_LENGTH + BODY_MAX)
    }

    /// At least `count` bytes after the content. They are not cleared, because that would cost more than encrypting.
    fn reserve(&mut self, count: usize) -> &mut [u8] {
        if self.start == self.end || self.bytes.len() - self.end < count {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.bytes.len() - self.end < count {
            let mut larger = vec![0; 2 * self.end + count].into_boxed_slice();
            larger[..self.end].copy_from_slice(&self.bytes[..self.end]);
            self.bytes = larger;
        }
        &mut self.bytes[self.end..]
    }
}

const PREFIX_BYTES: usize = 4;
const READ_BYTES: usize = 64 * 1024;
const SEAL_BYTES: usize = 64 * 1024;
