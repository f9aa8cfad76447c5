//! TLS 1.3 over a socket, for large messages. rustls does the handshake and the lanes' record layer does the rest, with
//! one copy per byte instead of four. The server first sends one byte, which ensures that neither side has data left in
//! rustls.
use std::io::{self, Read, Write};
use std::net::TcpStream;

use anyhow::{Context as _, Result};
use dwcp_dataplane::tls_record::{
    BODY_MAX, HEADER_LENGTH, LaneSecrets, Opened, Opener, PLAIN_MAX, Sealer, sealed_length,
};
use rustls::{ClientConnection, ServerConnection};

/// The client side, which only writes.
pub(super) struct TlsWriter {
    stream: TcpStream,
    sealer: Sealer,
    sealed: Vec<u8>,
}

impl TlsWriter {
    pub(super) fn new(mut connection: ClientConnection, mut stream: TcpStream) -> Result<Self> {
        rustls::Stream::new(&mut connection, &mut stream).read_exact(&mut [0])?;
        let secrets = LaneSecrets::from_extracted(connection.dangerous_extract_secrets()?)?;
        let sealed = vec![0; sealed_length(BATCH_BYTES)];
        Ok(Self { stream, sealer: Sealer::new(&secrets.send)?, sealed })
    }
}

impl Write for TlsWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let batch = &bytes[..bytes.len().min(BATCH_BYTES)];
        let length = self.sealer.seal(batch, &mut self.sealed).map_err(io::Error::other)?;
        self.stream.write_all(&self.sealed[..length])?;
        Ok(batch.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The server side, which only reads.
pub(super) struct TlsReader {
    stream: TcpStream,
    opener: Opener,
    /// Received ciphertext; `begin..end` has not been opened yet.
    sealed: Vec<u8>,
    begin: usize,
    end: usize,
    /// The plaintext of a record that did not fit the caller's buffer; `read..held` is still unread.
    plain: Vec<u8>,
    read: usize,
    held: usize,
}

impl TlsReader {
    pub(super) fn new(mut connection: ServerConnection, mut stream: TcpStream) -> Result<Self> {
        rustls::Stream::new(&mut connection, &mut stream).write_all(&[0]).context("greet")?;
        let secrets = LaneSecrets::from_extracted(connection.dangerous_extract_secrets()?)?;
        let opener = Opener::new(&secrets.receive)?;
        let (sealed, plain) = (vec![0; BATCH_BYTES], vec![0; PLAIN_MAX + 256]);
        Ok(Self { stream, opener, sealed, begin: 0, end: 0, plain, read: 0, held: 0 })
    }

    /// Returns the range of the next complete record in `sealed`.
    fn next_record(&mut self) -> io::Result<std::ops::Range<usize>> {
        loop {
            let waiting = &self.sealed[self.begin..self.end];
            if let Some(header) = waiting.first_chunk::<HEADER_LENGTH>() {
                let length = Opener::record_length(header).map_err(io::Error::other)?;
                if length <= waiting.len() {
                    let record = self.begin..self.begin + length;
                    self.begin += length;
                    return Ok(record);
                }
            }
            if self.sealed.len() - self.begin < HEADER_LENGTH + BODY_MAX {
                self.sealed.copy_within(self.begin..self.end, 0);
                (self.begin, self.end) = (0, self.end - self.begin);
            }
            match self.stream.read(&mut self.sealed[self.end..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.end += count,
            }
        }
    }
}

impl Read for TlsReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.read < self.held {
            let count = bytes.len().min(self.held - self.read);
            bytes[..count].copy_from_slice(&self.plain[self.read..self.read + count]);
            self.read += count;
            return Ok(count);
        }
        let record = self.next_record()?;
        let fits = Opener::output_length(record.len()) <= bytes.len();
        let space = if fits { &mut *bytes } else { &mut self.plain[..] };
        let opened = self.opener.open(&mut self.sealed[record], space).map_err(io::Error::other)?;
        match opened {
            Opened::CloseNotify => Ok(0),
            Opened::Data(count) if fits => Ok(count),
            Opened::Data(count) => {
                (self.read, self.held) = (0, count);
                self.read(bytes)
            }
        }
    }
}

/// Bytes that are sealed, or read, at a time.
const BATCH_BYTES: usize = 256 << 10;
