//! A thread that writes a spool's parts to a client, in order.
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::ipc::{STREAM_FRAME_BYTES_MAX, StreamDirection};
use dwcp_abi::wire::StreamPart;

use super::{NO_CLIENT, Spool, Streams, retry_until_over};

/// An event from the writer thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteEvent {
    /// This part was written to the client.
    Part(StreamPart),
    /// All parts and the end marker were written.
    End,
    /// The stream failed for this reason.
    Broken(String),
}

/// Writes a fetched stream to its client. Dropping it disconnects the client.
#[derive(Debug)]
pub struct PipeWriter {
    /// The writer's events, in order.
    pub events: Receiver<WriteEvent>,
    parts: Option<Sender<(StreamPart, u64)>>,
    source_mode: Arc<OnceLock<u32>>,
    is_over: Arc<AtomicBool>,
}

impl PipeWriter {
    /// Starts a thread that waits for the job's client.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(streams: &Arc<Streams>, job: u64, spool: &Spool) -> io::Result<Self> {
        let (parts, wanted) = unbounded();
        let (sender, events) = unbounded();
        let is_over = Arc::new(AtomicBool::new(false));
        let source_mode = Arc::default();
        let giving = WriterThread {
            file: spool.handle()?,
            wanted,
            events: sender,
            source_mode: Arc::clone(&source_mode),
            is_over: Arc::clone(&is_over),
        };
        let streams = Arc::clone(streams);
        thread::Builder::new().name(format!("outlet-{job}")).spawn(move || giving.run(&streams, job))?;
        Ok(Self { events, parts: Some(parts), source_mode, is_over })
    }

    /// Notes the mode of the source, which the client may want to know before the first part.
    pub fn note_mode(&self, mode: u32) {
        self.source_mode.get_or_init(|| mode & 0o777);
    }

    /// Queues the next part, of `length` bytes.
    pub fn give(&self, part: StreamPart, length: u64) {
        if let Some(parts) = &self.parts {
            // If the thread has exited, it has already reported why.
            let _ = parts.send((part, length));
        }
    }

    /// Closes the queue, after which the client gets the end marker.
    pub fn end(&mut self) {
        self.parts = None;
    }
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

struct WriterThread {
    file: File,
    wanted: Receiver<(StreamPart, u64)>,
    events: Sender<WriteEvent>,
    source_mode: Arc<OnceLock<u32>>,
    is_over: Arc<AtomicBool>,
}

impl WriterThread {
    fn run(&self, streams: &Streams, job: u64) {
        let directions = [StreamDirection::Out, StreamDirection::OutWithMode];
        let given = match streams.wait_for_client(job, &directions, &self.is_over) {
            Some((connection, direction)) => self.give(&connection, direction),
            None => Err(io::Error::other(NO_CLIENT)),
        };
        let last = match given {
            Ok(()) => WriteEvent::End,
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                WriteEvent::Broken(WENT_AWAY.to_owned())
            }
            Err(error) => WriteEvent::Broken(error.to_string()),
        };
        // If the job has ended, the channel is closed.
        drop(self.events.send(last));
    }

    fn give(&self, connection: &UnixStream, direction: StreamDirection) -> io::Result<()> {
        let mut buffer = vec![0; 4 + STREAM_FRAME_BYTES_MAX];
        let mut parts = self.wanted.iter().peekable();
        if direction == StreamDirection::OutWithMode {
            // The mode is known once the first part or the end has come, unless the job was abandoned before.
            parts.peek();
            let mode = self.source_mode.get().ok_or(io::ErrorKind::ConnectionAborted)?;
            self.write_all(connection, &mode.to_le_bytes())?;
        }
        for (part, length) in parts {
            let mut at = 0;
            while at < length {
                let count = (length - at).min(STREAM_FRAME_BYTES_MAX as u64) as usize;
                buffer[..4].copy_from_slice(&(count as u32).to_le_bytes());
                self.file.read_exact_at(&mut buffer[4..4 + count], part.start() + at)?;
                self.write_all(connection, &buffer[..4 + count])?;
                at += count as u64;
            }
            if self.events.send(WriteEvent::Part(part)).is_err() {
                return Ok(());
            }
        }
        if self.is_over.load(Ordering::Relaxed) {
            // The job was abandoned. Omit the end marker, so that the client does not treat the stream as complete.
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        self.write_all(connection, &[0; 4])
    }

    fn write_all(&self, mut connection: &UnixStream, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let count = retry_until_over(&self.is_over, || connection.write(bytes))?;
            bytes = &bytes[count..];
        }
        Ok(())
    }
}

const WENT_AWAY: &str = "the reading process exited or closed its end of the connection";
