//! The link between `dwcp sync` and `dwcp temporary-node`, over that process's standard input and output. Each side
//! sends a greeting and then frames:
//!
//! ```text
//! greeting   "\0dwcp-temporary-node\0" │ version, 1 byte
//! frame      kind, 1 byte │ connection, 4 bytes │ length, 4 bytes │ payload        (little-endian)
//! ```
//!
//! A frame holds a [`Message`], a heartbeat, or a part of a [relayed](super::relay) connection. Bytes before the
//! greeting are skipped, because a shell's start-up files may print something.
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::message::Message;
use super::relay::{Relay, Segment};

/// One side of a link. Dropping it closes both directions.
pub struct LinkEnd {
    /// The connections inside the link.
    pub relay: Relay,
    /// Is notified whenever bytes of a frame arrive.
    pub arrivals: watch::Receiver<()>,
    frames: mpsc::Sender<Frame>,
    events: mpsc::Receiver<Event>,
    writer: AbortHandle,
    tasks: JoinSet<()>,
}

/// Sends messages while another future waits for the link's events.
pub struct MessageSender(mpsc::Sender<Frame>);

impl MessageSender {
    /// As [`LinkEnd::send`].
    pub async fn send(&self, message: Message) {
        drop(self.0.send(Frame::Message(message)).await);
    }

    /// As [`Self::send`], for a thread outside the runtime.
    pub(crate) fn blocking_send(&self, message: Message) {
        drop(self.0.blocking_send(Frame::Message(message)));
    }
}

/// Something that a link has received.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// Text that preceded the greeting, or that came instead of it.
    Noise(Vec<u8>),
    /// A message.
    Message(Message),
    /// Nothing follows.
    Ended(End),
}

/// Why a link ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The other side has closed it.
    Closed,
    /// The other side sent heartbeats, and then nothing for [`SILENCE_MAX`].
    Silent,
    /// The other side has this version of the protocol.
    Version(u8),
    /// The other side has sent something that is not a frame.
    Malformed,
}

enum Frame {
    Message(Message),
    Heartbeat,
    Segment(Segment),
}

impl From<Segment> for Frame {
    fn from(segment: Segment) -> Self {
        Self::Segment(segment)
    }
}

impl LinkEnd {
    /// Sends the greeting, and serves both directions with tasks of the current runtime.
    pub fn open(
        input: impl AsyncRead + Unpin + Send + 'static,
        output: impl AsyncWrite + Unpin + Send + 'static,
    ) -> Self {
        let (frames, queued) = mpsc::channel(QUEUE_LENGTH);
        let (segments, queued_segments) = mpsc::channel(QUEUE_LENGTH);
        let (event_sender, events) = mpsc::channel(QUEUE_LENGTH);
        let (relay, mut tasks) = (Relay::new(segments), JoinSet::new());
        let (arrived, arrivals) = watch::channel(());
        let (reader_relay, reader_events) = (relay.clone(), event_sender.clone());
        tasks.spawn(async move {
            let Err(end) = read(BufReader::new(input), &reader_relay, &reader_events, &arrived).await;
            drop(reader_events.send(Event::Ended(end)).await);
        });
        let writer = tasks.spawn(async move {
            if write(output, queued, queued_segments).await.is_err() {
                // The reader has the better explanation, unless a relayed connection blocks it.
                tokio::time::sleep(READER_GRACE).await;
                drop(event_sender.send(Event::Ended(End::Closed)).await);
            }
        });
        Self { relay, arrivals, frames, events, writer, tasks }
    }

    /// Queues a message. If the link has ended, [`Self::next`] reports that.
    pub async fn send(&self, message: Message) {
        self.sender().send(message).await;
    }

    /// Returns a handle that does not borrow the link.
    #[must_use]
    pub fn sender(&self) -> MessageSender {
        MessageSender(self.frames.clone())
    }

    /// Waits for the next event.
    pub async fn next(&mut self) -> Event {
        self.events.recv().await.unwrap_or(Event::Ended(End::Closed))
    }

    /// Lets the other side detect a lost connection.
    pub fn start_heartbeats(&mut self, interval: Duration) {
        let interval = interval.clamp(HEARTBEAT_INTERVAL_MIN, HEARTBEAT_INTERVAL);
        let frames = self.frames.clone();
        self.tasks.spawn(async move {
            while frames.send(Frame::Heartbeat).await.is_ok() {
                tokio::time::sleep(interval).await;
            }
        });
    }

    /// Closes the output. The input is still read, so that the other process never blocks.
    pub fn close_output(&self) {
        self.writer.abort();
    }
}

async fn write(
    mut output: impl AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<Frame>,
    mut segments: mpsc::Receiver<Segment>,
) -> std::io::Result<()> {
    output.write_all(&[GREETING, &[VERSION]].concat()).await?;
    loop {
        let frame = tokio::select! {
            biased;
            Some(frame) = frames.recv() => frame,
            Some(segment) = segments.recv() => segment.into(),
            else => return Ok(()),
        };
        let (kind, connection, payload) = match frame {
            Frame::Message(message) => (MESSAGE, 0, serde_json::to_vec(&message)?),
            Frame::Heartbeat => (HEARTBEAT, 0, Vec::new()),
            Frame::Segment(Segment::Open(connection)) => (OPEN, connection, Vec::new()),
            Frame::Segment(Segment::Data(connection, data)) => (DATA, connection, data),
            Frame::Segment(Segment::Close(connection)) => (CLOSE, connection, Vec::new()),
        };
        let length = payload.len() as u32;
        output
            .write_all(&[&[kind][..], &connection.to_le_bytes(), &length.to_le_bytes(), &payload].concat())
            .await?;
    }
}

async fn read(
    mut input: impl AsyncRead + Unpin,
    relay: &Relay,
    events: &mpsc::Sender<Event>,
    arrived: &watch::Sender<()>,
) -> Result<std::convert::Infallible, End> {
    let mut noise = Vec::new();
    let greeted = read_greeting(&mut input, &mut noise).await;
    if !noise.is_empty() {
        events.send(Event::Noise(noise)).await.or(Err(End::Closed))?;
    }
    greeted?;
    let mut timeout = Duration::MAX;
    loop {
        match tokio::time::timeout(timeout, read_frame(&mut input, arrived)).await.or(Err(End::Silent))?? {
            Frame::Message(message) => events.send(Event::Message(message)).await.or(Err(End::Closed))?,
            Frame::Heartbeat => timeout = SILENCE_MAX,
            Frame::Segment(segment) => relay.handle(segment).await,
        }
    }
}

async fn read_greeting(input: &mut (impl AsyncRead + Unpin), noise: &mut Vec<u8>) -> Result<(), End> {
    while !noise.ends_with(GREETING) {
        if noise.len() >= NOISE_BYTES_MAX {
            return Err(End::Malformed);
        }
        noise.push(input.read_u8().await.or(Err(End::Closed))?);
    }
    noise.truncate(noise.len() - GREETING.len());
    match input.read_u8().await.or(Err(End::Closed))? {
        VERSION => Ok(()),
        other => Err(End::Version(other)),
    }
}

async fn read_frame(input: &mut (impl AsyncRead + Unpin), arrived: &watch::Sender<()>) -> Result<Frame, End> {
    let kind = input.read_u8().await.or(Err(End::Closed))?;
    let connection = input.read_u32_le().await.or(Err(End::Closed))?;
    let length = input.read_u32_le().await.or(Err(End::Closed))? as usize;
    if kind > CLOSE || length > PAYLOAD_BYTES_MAX {
        return Err(End::Malformed);
    }
    let mut payload = vec![0; length];
    let mut rest = &mut payload[..];
    arrived.send_replace(());
    // On a slow path, one frame can take longer than `--timeout`.
    while !rest.is_empty() {
        input.read_buf(&mut rest).await.ok().filter(|&count| count > 0).ok_or(End::Closed)?;
        arrived.send_replace(());
    }
    Ok(match kind {
        MESSAGE => Frame::Message(serde_json::from_slice(&payload).or(Err(End::Malformed))?),
        HEARTBEAT => Frame::Heartbeat,
        OPEN => Segment::Open(connection).into(),
        DATA => Segment::Data(connection, payload).into(),
        _ => Segment::Close(connection).into(),
    })
}

/// The version in the greeting.
pub const VERSION: u8 = 1;
/// The time without any frame after which the connection counts as lost.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const GREETING: &[u8] = b"\0dwcp-temporary-node\0";
const MESSAGE: u8 = 0;
const HEARTBEAT: u8 = 1;
const OPEN: u8 = 2;
const DATA: u8 = 3;
const CLOSE: u8 = 4;
const HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The usual and longest interval between heartbeats.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const READER_GRACE: Duration = Duration::from_secs(1);
const QUEUE_LENGTH: usize = 4;
const NOISE_BYTES_MAX: usize = 64 << 10;
/// Enough for the paths of as long a list as a job can have.
const PAYLOAD_BYTES_MAX: usize = 32 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    async fn events_of(input: &[&[u8]]) -> Vec<Event> {
        let mut link = LinkEnd::open(std::io::Cursor::new(input.concat()), tokio::io::sink());
        let mut events = Vec::new();
        while !matches!(events.last(), Some(Event::Ended(_))) {
            events.push(link.next().await);
        }
        events
    }

    const HELLO: &[u8] = b"\0dwcp-temporary-node\0\x01";
    const READY: &[u8] = b"\0\0\0\0\0\x07\0\0\0\"ready\"";

    #[tokio::test]
    async fn the_bytes_on_the_link_keep_their_form() {
        let (output, mut written) = tokio::io::duplex(100);
        let mut link = LinkEnd::open(tokio::io::empty(), output);
        link.send(Message::Ready).await;
        link.start_heartbeats(HEARTBEAT_INTERVAL);
        let expected = [HELLO, READY, b"\x01\0\0\0\0\0\0\0\0"].concat();
        let mut bytes = vec![0; expected.len()];
        written.read_exact(&mut bytes).await.unwrap();
        assert_eq!(bytes, expected);
    }

    #[tokio::test]
    async fn text_before_the_greeting_is_reported_and_skipped() {
        let events = events_of(&[b"Welcome\0dwcp", HELLO, READY]).await;
        let noise = Event::Noise(b"Welcome\0dwcp".to_vec());
        assert_eq!(events, [noise, Event::Message(Message::Ready), Event::Ended(End::Closed)]);
    }

    #[tokio::test]
    async fn invalid_input_ends_the_link() {
        let cases: [(&[&[u8]], End); 6] = [
            (&[&[b'x'; NOISE_BYTES_MAX + 1]], End::Malformed),
            (&[GREETING, b"\x02"], End::Version(2)),
            (&[HELLO, b"text from a background job"], End::Malformed),
            (&[HELLO, b"\x03\0\0\0\0\xff\xff\xff\xff"], End::Malformed),
            (&[HELLO, b"\0\0\0\0\0\x01\0\0\0{"], End::Malformed),
            (&[HELLO, &READY[..12]], End::Closed),
        ];
        for (input, end) in cases {
            assert_eq!(events_of(input).await.pop(), Some(Event::Ended(end)));
        }
    }
}
