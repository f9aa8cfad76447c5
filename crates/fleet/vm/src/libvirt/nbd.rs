//! A client of QEMU's NBD server on a Unix socket, with one request at a time and simple replies
//! (github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md).
use std::io::{self, Read, Write};

/// One connection to one export.
#[derive(Debug)]
pub(super) struct Client<S> {
    stream: S,
    /// The export's size.
    pub(super) bytes: u64,
}

impl<S: Read + Write> Client<S> {
    /// Performs the fixed newstyle negotiation.
    pub(super) fn new(mut stream: S, export: &str) -> io::Result<Self> {
        let greeting: [u8; 18] = receive(&mut stream)?;
        if !greeting.starts_with(b"NBDMAGICIHAVEOPT") {
            return Err(io::Error::other("the server does not speak NBD"));
        }
        let [flags, option, length] = [FIXED_NEWSTYLE | NO_ZEROES, EXPORT_NAME, export.len() as u32];
        let [flags, option, length] = [flags, option, length].map(u32::to_be_bytes);
        stream.write_all(&[&flags[..], b"IHAVEOPT", &option, &length, export.as_bytes()].concat())?;
        let bytes = u64::from_be_bytes(receive(&mut stream)?);
        let _transmission_flags: [u8; 2] = receive(&mut stream)?;
        Ok(Self { stream, bytes })
    }

    pub(super) fn read(&mut self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        for (part, start) in buffer.chunks_mut(REQUEST_BYTES_MAX).zip((offset..).step_by(REQUEST_BYTES_MAX)) {
            self.request(READ, start, part.len(), &[])?;
            self.stream.read_exact(part)?;
        }
        Ok(())
    }

    /// `data` has at most [`REQUEST_BYTES_MAX`] bytes. Zeros take no space in the image.
    pub(super) fn write(&mut self, data: &[u8], offset: u64) -> io::Result<()> {
        if is_zero(data) {
            return self.request(WRITE_ZEROES, offset, data.len(), &[]);
        }
        self.request(WRITE, offset, data.len(), data)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.request(FLUSH, 0, 0, &[])
    }

    fn request(&mut self, command: u32, offset: u64, length: usize, payload: &[u8]) -> io::Result<()> {
        let [magic, command, length] = [REQUEST_MAGIC, command, length as u32].map(u32::to_be_bytes);
        let cookie = [0; 8];
        self.stream.write_all(&[&magic[..], &command, &cookie, &offset.to_be_bytes(), &length].concat())?;
        self.stream.write_all(payload)?;
        let reply: [u8; 16] = receive(&mut self.stream)?;
        let word = |at: usize| u32::from_be_bytes([reply[at], reply[at + 1], reply[at + 2], reply[at + 3]]);
        match (word(0), word(4)) {
            (REPLY_MAGIC, 0) => Ok(()),
            // The protocol's errors have Linux's numbers.
            (REPLY_MAGIC, errno) => Err(io::Error::from_raw_os_error(errno.cast_signed())),
            _ => Err(io::Error::other("the NBD server has sent an invalid reply")),
        }
    }
}

pub(super) fn is_zero(data: &[u8]) -> bool {
    data.chunks(ZEROS.len()).all(|part| ZEROS.starts_with(part))
}

fn receive<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

pub(super) const REQUEST_BYTES_MAX: usize = 1 << 20;
const ZEROS: &[u8] = &[0; 4096];
const FIXED_NEWSTYLE: u32 = 1;
const NO_ZEROES: u32 = 2;
const EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const READ: u32 = 0;
const WRITE: u32 = 1;
const FLUSH: u32 = 3;
const WRITE_ZEROES: u32 = 6;

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Reads four bytes from a server that sends `script` and then closes its side.
    fn read_from(script: &[u8]) -> io::Result<[u8; 4]> {
        let (stream, mut server) = UnixStream::pair()?;
        server.write_all(script)?;
        server.shutdown(std::net::Shutdown::Write)?;
        let mut data = [0; 4];
        Client::new(stream, "vda")?.read(&mut data, 0).map(|()| data)
    }

    #[test]
    fn a_damaged_or_truncated_answer_gives_an_error_or_the_right_data() {
        let reply = [&REPLY_MAGIC.to_be_bytes()[..], &[0; 12]].concat();
        let whole =
            [&b"NBDMAGICIHAVEOPT\0\x03"[..], &512_u64.to_be_bytes(), &[0, 1], &reply, b"data"].concat();
        assert_eq!(&read_from(&whole).unwrap(), b"data");
        for at in 0..whole.len() {
            assert!(read_from(&whole[..at]).is_err(), "{at}");
        }
        let is_checked = |at| (0..16).contains(&at) || (28..36).contains(&at);
        for (at, bit) in (0..whole.len() - 4).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            assert_eq!(read_from(&damaged).ok(), (!is_checked(at)).then_some(*b"data"), "{at}");
        }
    }
}
