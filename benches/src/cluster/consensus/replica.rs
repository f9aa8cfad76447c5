//! A replica process, with one thread for the replica and one per connection. After each loop iteration it reports to
//! its client the number of applied transactions and batches, and how many of the transactions were the client's.
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dwcp_consensus::{
    Anchor, Batch, Buffers, Bytes, Config, Crypto, Digest, Ed25519, EpochConfig, EpochParts, Epochs, Input,
    Output, Replica as _, ReplicaFactory, ReplicaId, Start, TransactionId,
};

use super::row::{Durability, Row, Signed, random, signing};
use super::{PAYLOAD_BYTES, signatures, wire};
use crate::harness::link;

enum Event {
    Message {
        from: u16,
        bytes: Bytes,
    },
    /// The client's concatenated transactions, and the sequence number of the first one.
    Submit {
        first: u64,
        payloads: Bytes,
    },
}

#[derive(Debug)]
struct Keys {
    me: u16,
    row: Row,
}

impl ReplicaFactory for Keys {
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
        let config = Config::for_epoch(ReplicaId(self.me), epoch_config, binding, Digest([1; 32]))?;
        let Row { batch_bytes, block_batches, .. } = self.row;
        Some(Config {
            batch_bytes_max: batch_bytes,
            block_batches_max: block_batches,
            // The application's state is one number, so checkpoints are cheap. Payload stays in memory until a
            // checkpoint, and allocating that memory takes time.
            checkpoint_interval: config.checkpoint_interval / 4,
            ..config
        })
    }

    fn crypto(&self, epoch_config: &EpochConfig) -> Box<dyn Crypto> {
        let admission = match self.row.signed {
            Signed::Nothing => |_: &Batch| true,
            Signed::Frames => signatures::admits_frames,
            Signed::Each => signatures::admits,
        };
        let keys = Ed25519::new(&signing(self.me), &random(self.me), &epoch_config.members, admission);
        Box::new(keys.expect("keys of the bench"))
    }
}

pub(super) fn run(row: Row, me: u16, directory: &Path) -> Result<()> {
    let tls = row.tls;
    let (sender, events) = sync_channel(4096);
    let (replicas, clients) = (wire::listen(row.address(me, 0))?, wire::listen(row.address(me, 1))?);
    let incoming = sender.clone();
    std::thread::spawn(move || -> Result<()> {
        for stream in replicas.incoming() {
            let (stream, incoming) = (wire::server(stream?, tls)?, incoming.clone());
            std::thread::spawn(move || receive_messages(stream, &incoming));
        }
        Ok(())
    });
    let outgoing =
        (0..row.replicas).map(|number| (number != me).then(|| spawn_sender(me, row.address(number, 0), tls)));
    let outgoing: Vec<_> = outgoing.collect();
    let (client, _) = clients.accept()?;
    client.set_nodelay(true)?;
    let reports = client.try_clone()?;
    std::thread::spawn(move || take_transactions(client, me, row.signed, &sender));
    let log = Log::open(row.durability, directory, me)?;
    run_replica(Keys { me, row }, &events, &outgoing, log, reports)
}

fn receive_messages(mut stream: Box<dyn Read + Send>, events: &SyncSender<Event>) -> Result<()> {
    let mut buffers = Buffers::default();
    let from = u16::from_le_bytes(wire::read_frame(&mut stream, &mut buffers)?[..].try_into()?);
    loop {
        let bytes = wire::read_frame(&mut stream, &mut buffers)?;
        events.send(Event::Message { from, bytes })?;
    }
}

fn spawn_sender(me: u16, to: SocketAddr, tls: bool) -> SyncSender<Bytes> {
    let (sender, queue) = sync_channel::<Bytes>(4096);
    std::thread::spawn(move || -> Result<()> {
        let stream = wire::client(link::dial(to)?, tls)?;
        let mut stream = BufWriter::with_capacity(256 << 10, stream);
        wire::write_frame(&mut stream, &me.to_le_bytes())?;
        while let Ok(first) = queue.recv() {
            wire::write_frame(&mut stream, &first)?;
            for next in queue.try_iter().take(256) {
                wire::write_frame(&mut stream, &next)?;
            }
            stream.flush()?;
        }
        Ok(())
    });
    sender
}

/// The client sends frames of many whole payloads.
fn take_transactions(
    stream: std::net::TcpStream,
    me: u16,
    signed: Signed,
    events: &SyncSender<Event>,
) -> Result<()> {
    let mut stream = BufReader::with_capacity(256 << 10, stream);
    let (mut first, mut buffers) = (0, Buffers::default());
    loop {
        let payloads = wire::read_frame(&mut stream, &mut buffers)?;
        let count = payloads.len().div_ceil(PAYLOAD_BYTES) as u64;
        let is_valid = match signed {
            Signed::Nothing => true,
            Signed::Frames => signatures::are_signed_frames(&signatures::entries(me, first, &payloads)),
            Signed::Each => signatures::are_signed(
                (first..).map(|number| name(me, number)).zip(payloads.chunks(PAYLOAD_BYTES)),
            ),
        };
        ensure!(is_valid, "invalid signature");
        events.send(Event::Submit { first, payloads })?;
        first += count;
    }
}

/// The replica's log.
struct Log {
    file: Option<BufWriter<File>>,
    is_flushed: bool,
}

impl Log {
    fn open(durability: Durability, directory: &Path, me: u16) -> Result<Self> {
        let file = match durability {
            Durability::Memory => None,
            Durability::PageCache | Durability::Flushed => {
                Some(BufWriter::with_capacity(1 << 20, File::create(directory.join(format!("log-{me}")))?))
            }
        };
        Ok(Self { file, is_flushed: durability == Durability::Flushed })
    }

    fn write(&mut self, records: &[Bytes]) -> Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        for record in records {
            wire::write_frame(file, record)?;
        }
        file.flush()?;
        if self.is_flushed && !records.is_empty() {
            file.get_ref().sync_data()?;
        }
        Ok(())
    }
}

fn run_replica(
    keys: Keys,
    events: &Receiver<Event>,
    outgoing: &[Option<SyncSender<Bytes>>],
    mut log: Log,
    mut reports: std::net::TcpStream,
) -> Result<()> {
    let start = Instant::now();
    let now = || start.elapsed().as_nanos() as u64 + 1;
    let me = keys.me;
    let anchor = Anchor { epoch_config: keys.row.epoch_config()?, position: 0, origin: Digest::default() };
    let parts = EpochParts { me: ReplicaId(me), maker: Box::new(keys), anchor, start: Start::Fresh };
    let Ok(mut replica) = Epochs::start(parts, now()) else { bail!("cannot start a fresh replica") };
    let mut counts = [0_u64; 4];
    loop {
        let wait = Duration::from_nanos(replica.poll_timeout().saturating_sub(now()));
        let first = events.recv_timeout(wait.min(Duration::from_millis(50))).ok();
        for event in first.into_iter().chain(events.try_iter().take(256)) {
            match event {
                Event::Message { from, bytes } => {
                    replica.handle(now(), Input::Message { from: ReplicaId(from), bytes: &bytes });
                }
                Event::Submit { first, payloads } => {
                    let now = now();
                    // If the batch timer has expired, close the batch now, so that it is not closed in mid-frame.
                    if replica.poll_timeout() <= now {
                        replica.handle(now, Input::Tick);
                    }
                    for (number, payload) in (first..).zip(payloads.chunks(PAYLOAD_BYTES)) {
                        let transaction = name(me, number);
                        replica.handle(now, Input::Submit { transaction, payload });
                    }
                }
            }
        }
        if replica.poll_timeout() <= now() {
            replica.handle(now(), Input::Tick);
        }
        let before = counts;
        loop {
            let outputs: Vec<Output> = std::iter::from_fn(|| replica.poll_output()).collect();
            if outputs.is_empty() {
                break;
            }
            let mut records = Vec::new();
            let mut rest = Vec::new();
            for output in outputs {
                match output {
                    Output::Persist { value, .. } => records.push(value),
                    Output::Forget { .. } => {}
                    other => rest.push(other),
                }
            }
            log.write(&records)?;
            for output in rest {
                match output {
                    Output::Send { to, bytes } => {
                        // A full queue drops the message, as in control.
                        let queue = outgoing[usize::from(to.0)].as_ref();
                        drop(queue.map(|queue| queue.try_send(bytes)));
                    }
                    Output::Apply(apply) => {
                        counts[1] += 1;
                        for (transaction, _) in apply.transactions() {
                            counts[0] += 1;
                            counts[2] += u64::from(transaction.client >> 40 == u64::from(me));
                        }
                    }
                    Output::TakeSnapshot { position } => {
                        replica.handle(
                            now(),
                            Input::Snapshot { position, state: Arc::from(counts[0].to_le_bytes()) },
                        );
                    }
                    Output::Refused { .. } => counts[3] += 1,
                    Output::Persist { .. }
                    | Output::Forget { .. }
                    | Output::Restore { .. }
                    | Output::Probable(_)
                    | Output::Reached(_)
                    | Output::Evidence(_)
                    | Output::Ended(_)
                    | Output::Began(_) => {}
                }
            }
        }
        if counts != before {
            let bytes: Vec<u8> = counts.iter().flat_map(|count| count.to_le_bytes()).collect();
            reports.write_all(&bytes)?;
        }
    }
}

/// The connection simulates many clients, which take turns to send [`CLIENT_BURST`] transactions. No client has more in
/// flight than its deduplication window can track.
pub(super) fn name(me: u16, number: u64) -> TransactionId {
    let (round, index) = (number / CLIENT_BURST, number % CLIENT_BURST);
    let client = (u64::from(me) << 40) | (round % CLIENTS);
    TransactionId { client, sequence: 1 + round / CLIENTS * CLIENT_BURST + index }
}

const CLIENT_BURST: u64 = 64;
/// A power of two, so that the low bits of a client ID are its index.
pub(super) const CLIENTS: u64 = 512;
