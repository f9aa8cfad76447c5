//! A thread that reads a client's data into a spool, part by part. It stops reading while the spool is full.
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{STREAM_FRAME_BYTES_MAX, STREAM_TRAILER_BYTES, StreamDirection, StreamTrailer};
use dwcp_abi::wire::{PART_BYTES, PARTS_MAX, StreamPart};

use super::spool::{Spool, write_at};
use super::{NO_CLIENT, Streams, retry_until_over};

/// An event from the reader thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadEvent {
    /// The next part, with its size. Only the last is shorter than [`PART_BYTES`].
    Part(u64),
    /// The client has sent its end marker.
    End(StreamTrailer),
    /// The stream failed for this reason.
    Broken(String),
}

/// Reads an outgoing stream from its client. Dropping it disconnects the client.
#[derive(Debug)]
pub struct PipeReader {
    /// The reader's events, in order.
    pub events: Receiver<ReadEvent>,
    /// The spool that holds the parts.
    pub spool: Spool,
    free_slots: Sender<()>,
    is_over: Arc<AtomicBool>,
}

impl PipeReader {
    /// Starts a thread that waits for the job's client and spools at most `parts_max` unreleased parts.
    ///
    /// # Errors
    /// Fails if the spool or the thread cannot be created.
    pub fn start(streams: &Arc<Streams>, job: u64, parts_max: usize) -> io::Result<Self> {
        let spool = Spool::new(streams)?;
        let (sender, events) = unbounded();
        let (free_slots, free) = bounded(parts_max);
        for _ in 0..parts_max {
            // The channel has exactly this capacity.
            let _ = free_slots.try_send(());
        }
        let is_over = Arc::new(AtomicBool::new(false));
        let taking =
            ReaderThread { file: spool.handle()?, events: sender, free, is_over: Arc::clone(&is_over) };
        let streams = Arc::clone(streams);
        thread::Builder::new().name(format!("intake-{job}")).spawn(move || taking.run(&streams, job))?;
        Ok(Self { events, spool, free_slots, is_over })
    }

    /// Frees the spool space of a delivered part.
    pub fn release(&self, part: StreamPart) {
        self.spool.release(part);
        // This fails only if the thread has exited, when no more parts will come.
        let _ = self.free_slots.try_send(());
    }
}

impl Drop for PipeReader {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

struct ReaderThread {
    file: std::fs::File,
    events: Sender<ReadEvent>,
    free: Receiver<()>,
    is_over: Arc<AtomicBool>,
}

impl ReaderThread {
    fn run(&self, streams: &Streams, job: u64) {
        let taken = match streams.wait_for_client(job, &[StreamDirection::In], &self.is_over) {
            Some((connection, _)) => {
                let mut frames = Frames { connection, left: 0, is_over: &self.is_over };
                self.take(&mut frames).map(|()| frames.trailer().unwrap_or(NO_TRAILER))
            }
            None => Err(io::Error::other(NO_CLIENT)),
        };
        let last = match taken {
            Ok(trailer) => ReadEvent::End(trailer),
            Err(error) => ReadEvent::Broken(error.to_string()),
        };
        // If the job has ended, the channel is closed.
        drop(self.events.send(last));
    }

    fn take(&self, frames: &mut Frames<'_>) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        for number in 1..=PARTS_MAX {
            let Some(part) = StreamPart::new(number) else { break };
            if self.free.recv().is_err() {
                return Ok(());
            }
            let mut length = 0;
            while length < PART_BYTES as usize {
                let wanted = buffer.len().min(PART_BYTES as usize - length);
                let count = frames.read(&mut buffer[..wanted])?;
                if count == 0 {
                    break;
                }
                write_at(&self.file, part, length, &buffer[..count]).map_err(|error| {
                    io::Error::new(error.kind(), format!("cannot spool it in the state directory: {error}"))
                })?;
                length += count;
            }
            if length > 0 && self.events.send(ReadEvent::Part(length as u64)).is_err()
                || length < PART_BYTES as usize
            {
                return Ok(());
            }
        }
        Err(io::Error::other("the stream exceeds the limit of 64 TiB"))
    }
}

/// Strips the framing from a client's data. It reports EOF only at the end marker.
struct Frames<'a> {
    connection: UnixStream,
    /// Bytes left in the current frame.
    left: usize,
    is_over: &'a AtomicBool,
}

impl Frames<'_> {
    fn read_some(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = retry_until_over(self.is_over, || self.connection.read(buffer))?;
        if count == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, ENDED_EARLY));
        }
        Ok(count)
    }

    /// Reads what follows the end marker. Both come from one write, so this need not wait for a client that sends none.
    fn trailer(&mut self) -> Option<StreamTrailer> {
        let mut bytes = [0; STREAM_TRAILER_BYTES];
        self.connection.set_nonblocking(true).ok()?;
        self.connection.read_exact(&mut bytes).ok()?;
        StreamTrailer::decode(&bytes).ok()
    }

    fn next_length(&mut self) -> io::Result<usize> {
        let (mut bytes, mut at) = ([0; 4], 0);
        while at < bytes.len() {
            at += self.read_some(&mut bytes[at..])?;
        }
        let length = u32::from_le_bytes(bytes) as usize;
        if length > STREAM_FRAME_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the client sent an invalid stream frame",
            ));
        }
        Ok(length)
    }
}

impl Read for Frames<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 {
            self.left = self.next_length()?;
        }
        if self.left == 0 {
            return Ok(0);
        }
        let wanted = buffer.len().min(self.left);
        let count = self.read_some(&mut buffer[..wanted])?;
        self.left -= count;
        Ok(count)
    }
}

/// A client without a trailer is assumed to have the usual umask.
const NO_TRAILER: StreamTrailer = StreamTrailer { has_succeeded: false, mode: 0o644 };
const BUFFER_BYTES: usize = 256 * 1024;
const ENDED_EARLY: &str = "the sending process disconnected before it marked the end of the stream";

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let (mut program, connection) = UnixStream::pair().unwrap();
        program.write_all(bytes).unwrap();
        drop(program);
        let mut frames = Frames { connection, left: 0, is_over: &AtomicBool::new(false) };
        let mut all = Vec::new();
        frames.read_to_end(&mut all).map(|_| all)
    }

    #[test]
    fn stream_ends_only_at_the_end_marker() {
        assert_eq!(read(b"\x03\0\0\0abc\x01\0\0\0d\0\0\0\0").unwrap(), b"abcd");
        assert_eq!(read(b"\0\0\0\0").unwrap(), b"");
        for early in [&b""[..], b"\x03\0", b"\x03\0\0\0ab", b"\x03\0\0\0abc"] {
            assert_eq!(read(early).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
        assert_eq!(read(b"GET / HTTP/1.1").unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
