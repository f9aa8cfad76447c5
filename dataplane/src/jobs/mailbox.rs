//! Sends and receives one attachment of a job with go-back-N ([`AttachmentMessage`]). Every call blocks, and returns
//! when the job ends, because the worker then drops its end of the channel.
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded, never, select};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    ATTACHMENT_PART_BYTES, ATTACHMENT_WINDOW_PARTS, AttachmentAck, AttachmentKind, AttachmentMessage,
    AttachmentPart, CONTROL_PAYLOAD_MAX,
};

/// A thread's end of the channel for one attachment.
pub struct Mailbox {
    kind: AttachmentKind,
    /// Encoded messages from the peer.
    inbox: Receiver<Vec<u8>>,
    /// Passes an encoded message to the worker.
    outbox: Box<dyn Fn(Vec<u8>) + Send + Sync>,
}

impl std::fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Mailbox({:?})", self.kind)
    }
}

impl Mailbox {
    /// Wraps the two directions.
    pub fn new(
        kind: AttachmentKind,
        inbox: Receiver<Vec<u8>>,
        outbox: impl Fn(Vec<u8>) + Send + Sync + 'static,
    ) -> Self {
        Self { kind, inbox, outbox: Box::new(outbox) }
    }

    /// Sends an attachment of `total` bytes, which `read` supplies by offset, and waits until the peer has processed it.
    /// It gives up if the peer is silent for `patience`.
    pub(super) fn send(
        &self,
        total: u64,
        read: impl Fn(&mut [u8], u64) -> io::Result<()>,
        patience: Duration,
    ) -> Result<(), String> {
        let (mut acknowledged, mut next, mut window) = (0, 0, WINDOW_BYTES);
        let (mut timeout, mut heard, mut buffer) =
            (TIMEOUT_MIN, Instant::now(), vec![0; ATTACHMENT_PART_BYTES]);
        loop {
            // An empty part at the end also asks a peer that has everything whether it is done.
            while next < total.max(acknowledged + 1) && next < acknowledged + window {
                let bytes = &mut buffer[..(total - next).min(PART_BYTES) as usize];
                read(bytes, next).map_err(|error| format!("cannot read it: {error}"))?;
                self.post(&AttachmentMessage::Part(AttachmentPart {
                    kind: self.kind,
                    total,
                    offset: next,
                    bytes,
                }));
                next += PART_BYTES;
            }
            let payload = match self.inbox.recv_timeout(timeout) {
                Ok(payload) => payload,
                Err(RecvTimeoutError::Disconnected) => return Err(ENDED.to_owned()),
                Err(RecvTimeoutError::Timeout) if heard.elapsed() > patience => return Err(SILENT.to_owned()),
                Err(RecvTimeoutError::Timeout) => {
                    (next, window, timeout) = (acknowledged, PART_BYTES, TIMEOUT_MAX.min(timeout * 2));
                    continue;
                }
            };
            let Ok(AttachmentMessage::Ack(ack)) = AttachmentMessage::decode(&payload) else { continue };
            if ack.is_done {
                return if ack.error.is_empty() {
                    Ok(())
                } else {
                    Err(String::from_utf8_lossy(ack.error).into_owned())
                };
            }
            heard = Instant::now();
            if ack.received > acknowledged && ack.received <= total {
                (acknowledged, window) = (ack.received, WINDOW_BYTES);
                next = next.max(if acknowledged == total { total + 1 } else { acknowledged });
            }
        }
    }

    /// Receives an attachment of at most `bytes_max` bytes into `sink`. The peer waits until [`Mailbox::conclude`] is
    /// called or the mailbox is dropped.
    pub(super) fn receive(&self, sink: &mut dyn Write, bytes_max: u64) -> Result<u64, String> {
        let (mut received, mut early) = (0, BTreeMap::new());
        loop {
            let payload = self.inbox.recv().map_err(|_| ENDED.to_owned())?;
            let Ok(AttachmentMessage::Part(part)) = AttachmentMessage::decode(&payload) else { continue };
            if part.total > bytes_max {
                return Err(format!("it exceeds the limit of {bytes_max} bytes"));
            }
            let is_whole = part.total.checked_sub(part.offset).map(|rest| rest.min(PART_BYTES))
                == Some(part.bytes.len() as u64);
            if is_whole
                && part.offset % PART_BYTES == 0
                && (received..received + WINDOW_BYTES).contains(&part.offset)
            {
                early.insert(part.offset, part.bytes.to_vec());
            }
            while let Some(bytes) = early.remove(&received) {
                sink.write_all(&bytes).map_err(|error| format!("cannot store it: {error}"))?;
                received += bytes.len() as u64;
            }
            if received >= part.total {
                return Ok(received);
            }
            self.acknowledge(received, None);
        }
    }

    /// Sends an attachment while it grows, until the job ends or the peer has had enough. `read` fills a buffer from an
    /// offset with the bytes that exist so far, and returns their number.
    ///
    /// A message in `requests` has the new bytes sent at once, and is answered when the peer has processed them.
    pub(super) fn send_growing(
        &self,
        read: impl Fn(&mut [u8], u64) -> usize,
        mut requests: Receiver<mpsc::Sender<()>>,
    ) {
        let mut buffer = vec![0; ATTACHMENT_PART_BYTES];
        let mut acknowledged = 0;
        let mut next = 0;
        let mut timeout = GROWTH_INTERVAL;
        let mut waiting = None;
        loop {
            select! {
                recv(self.inbox) -> payload => match payload.as_deref().map(AttachmentMessage::decode) {
                    Ok(Ok(AttachmentMessage::Ack(ack))) if ack.is_done => return,
                    Ok(Ok(AttachmentMessage::Ack(ack))) => {
                        acknowledged = ack.received.clamp(acknowledged, next);
                        timeout = GROWTH_INTERVAL;
                    }
                    Ok(_) => continue,
                    Err(_) => return,
                },
                recv(requests) -> request => match request {
                    Ok(answer) => waiting = Some(answer),
                    Err(_) => requests = never(),
                },
                default(timeout) => {
                    // A part was lost, or the RTT is longer than the timeout.
                    if acknowledged < next {
                        next = acknowledged;
                        timeout = TIMEOUT_MAX.min(timeout * 2);
                    }
                }
            }
            while next < acknowledged + GROWTH_WINDOW_BYTES {
                let length = read(&mut buffer, next);
                let (bytes, total) = (&buffer[..length], next + length as u64);
                if length > 0 {
                    self.post(&AttachmentMessage::Part(AttachmentPart {
                        kind: self.kind,
                        total,
                        offset: next,
                        bytes,
                    }));
                }
                next = total;
                if length < buffer.len() {
                    break;
                }
            }
            if acknowledged == next
                && let Some(answer) = waiting.take()
            {
                // The thread that has asked may have stopped waiting.
                answer.send(()).unwrap_or_default();
            }
        }
    }

    /// Receives the parts of [`Mailbox::send_growing`] in order, until the job ends, `write` fails, or they exceed
    /// `bytes_max`.
    pub(super) fn receive_growing(&self, write: impl Fn(&[u8], u64) -> io::Result<()>, bytes_max: u64) {
        let mut received: u64 = 0;
        while let Ok(payload) = self.inbox.recv() {
            let Ok(AttachmentMessage::Part(part)) = AttachmentMessage::decode(&payload) else { continue };
            // A repeated part may have grown. A part after a gap is dropped, and the peer repeats it.
            let known = received.checked_sub(part.offset).and_then(|known| usize::try_from(known).ok());
            if let Some(new) = known.and_then(|known| part.bytes.get(known..)) {
                if received + new.len() as u64 > bytes_max || write(new, received).is_err() {
                    // The peer may be waiting for an answer, and would otherwise get it only for a repeated part.
                    return self.acknowledge(received, Some(""));
                }
                received += new.len() as u64;
            }
            self.acknowledge(received, None);
        }
    }

    /// Runs `process` after all `total` bytes have arrived, and reports its result until the job ends, because the
    /// report may be lost.
    pub(super) fn conclude(&self, total: u64, process: impl FnOnce() -> Result<(), String> + Send) {
        let (finished, result) = bounded(1);
        let mut outcome: Option<String> = None;
        // A failed spawn drops its closure, so the work waits in a channel for whichever thread runs it.
        let (queue, queued) = bounded(1);
        drop(queue.send(move || drop(finished.send(process()))));
        let run = || queued.try_iter().for_each(|work| work());
        std::thread::scope(|scope| {
            if std::thread::Builder::new().name("report".to_owned()).spawn_scoped(scope, run).is_err() {
                // The peer then gets no acknowledgement until the work is done.
                run();
            }
            while outcome.is_none() {
                select! {
                    recv(result) -> result => outcome = Some(result.map_or_else(|_| ENDED.to_owned(), |result| result.err().unwrap_or_default())),
                    recv(self.inbox) -> part => match part {
                        Ok(_) => self.acknowledge(total, None),
                        Err(_) => return,
                    },
                }
            }
        });
        while let Some(error) = &outcome {
            self.acknowledge(total, Some(error));
            if self.inbox.recv().is_err() {
                return;
            }
        }
    }

    /// Acknowledges `received` bytes. With `error`, which is empty after success, no more are needed.
    pub(super) fn acknowledge(&self, received: u64, error: Option<&str>) {
        let text = error.unwrap_or_default();
        let (is_done, error) = (error.is_some(), &text.as_bytes()[..text.len().min(ERROR_BYTES_MAX)]);
        self.post(&AttachmentMessage::Ack(AttachmentAck { kind: self.kind, received, is_done, error }));
    }

    fn post(&self, message: &AttachmentMessage<'_>) {
        let mut payload = vec![0; CONTROL_PAYLOAD_MAX];
        if let Ok(length) = message.encode(&mut payload) {
            payload.truncate(length);
            (self.outbox)(payload);
        }
    }
}

const PART_BYTES: u64 = ATTACHMENT_PART_BYTES as u64;
const WINDOW_BYTES: u64 = ATTACHMENT_WINDOW_PARTS as u64 * PART_BYTES;
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// How often a growing attachment is checked for new bytes.
const GROWTH_INTERVAL: Duration = Duration::from_millis(250);
/// Half a window, which leaves room in the lane's queue for the complete report.
const GROWTH_WINDOW_BYTES: u64 = WINDOW_BYTES / 2;
const ERROR_BYTES_MAX: usize = 2048;
const ENDED: &str = "the job has ended";
const SILENT: &str = "the peer does not answer";

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use crossbeam_channel::{Sender, unbounded};

    use super::*;

    /// Drops the messages with these numbers, and delays every third one behind its successor.
    fn lossy(to: Sender<Vec<u8>>, lost: &'static [usize]) -> impl Fn(Vec<u8>) + Send + Sync {
        let (count, delayed) = (AtomicUsize::new(0), Mutex::new(None));
        move |payload| {
            let number = count.fetch_add(1, Ordering::Relaxed);
            let mut delayed = delayed.lock().unwrap();
            if number % 3 == 1 {
                *delayed = Some(payload);
            } else if !lost.contains(&number) {
                [payload].into_iter().chain(delayed.take()).for_each(|payload| drop(to.send(payload)));
            }
        }
    }

    #[test]
    fn a_growing_attachment_arrives_in_order_despite_a_loss() {
        let data = dwcp_testkit::data::random_bytes(2 * ATTACHMENT_PART_BYTES + 7, 1);
        let ((parts, part_inbox), (acks, ack_inbox)) = (unbounded(), unbounded());
        let sender = Mailbox::new(AttachmentKind::EarlyReport, ack_inbox, lossy(parts, &[2]));
        let receiver = Mailbox::new(AttachmentKind::EarlyReport, part_inbox, move |ack| drop(acks.send(ack)));
        let (written, copy) = (Mutex::new(0), Mutex::new(Vec::new()));
        let read = |buffer: &mut [u8], at: u64| {
            let mut written = written.lock().unwrap();
            *written = data.len().min(*written + 20_000);
            io::Read::read(&mut &data[at as usize..*written], buffer).unwrap()
        };
        let write = |bytes: &[u8], at: u64| {
            let mut copy = copy.lock().unwrap();
            assert_eq!(at, copy.len() as u64);
            copy.extend_from_slice(bytes);
            // The error ends the receiver, and thus the sender.
            if copy.len() < data.len() { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
        };
        std::thread::scope(|scope| {
            scope.spawn(move || sender.send_growing(read, never()));
            scope.spawn(move || receiver.receive_growing(write, u64::MAX));
        });
        assert_eq!(*copy.lock().unwrap(), data);
    }

    #[test]
    fn an_attachment_and_its_result_survive_loss_and_reordering() {
        for length in [0, ATTACHMENT_PART_BYTES, 40 * ATTACHMENT_PART_BYTES + 7] {
            let data = dwcp_testkit::data::random_bytes(length, 1);
            let ((parts, part_inbox), (acks, ack_inbox)) = (unbounded(), unbounded());
            let sender = Mailbox::new(AttachmentKind::Report, ack_inbox, lossy(parts, &[5]));
            let receiver = Mailbox::new(AttachmentKind::Report, part_inbox, lossy(acks, &[0]));
            let receiving = std::thread::spawn(move || {
                let mut received = Vec::new();
                let total = receiver.receive(&mut received, 1 << 20).unwrap();
                receiver.conclude(total, || Err("one file stays".to_owned()));
                received
            });
            let read = |buffer: &mut [u8], at: u64| io::Read::read_exact(&mut &data[at as usize..], buffer);
            assert_eq!(sender.send(length as u64, read, Duration::MAX), Err("one file stays".to_owned()));
            drop(sender);
            assert_eq!(receiving.join().unwrap(), data);
        }
    }
}
