//! A Byzantine member: a replica that uses the keys and records of a stopped node, over the real cluster connections.
//! It equivocates, sends invalid signatures and unproven claims, and submits malformed or harmful commands. Used by the
//! cluster tests and the demo (`control/examples/liar.rs`).
#![allow(dead_code, reason = "each binary uses its own part of this")]
#![allow(clippy::allow_attributes, reason = "whether something is unused differs between the binaries")]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    CLUSTER_FRAME_HEADER_BYTES, ClusterFrameKind, MemberInfo, ReplicatedCommand, ReplicatedProtocol,
    ReplicatedPut, read_cluster_frame_header,
};
use dwcp_cluster::transport::{ConnectionPool, Tls};
use dwcp_consensus::{
    Anchor, Bytes, ByzantineBehaviour, Config, Corrupt, Crypto, Digest, Ed25519, EpochConfig, EpochParts,
    Epochs, Input, Key, Output, Parts, ProtocolKind, Replica, ReplicaFactory, ReplicaId, Start, Time,
    TransactionId, Wire as _, start_byzantine,
};
use dwcp_sys::identity::{Fingerprint, Identity};
use rusqlite::Connection;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// Acts as the node whose state directory is `state`, until `is_over` is set.
pub(crate) fn run_byzantine(state: &Path, behaviour: ByzantineBehaviour, is_over: &AtomicBool) -> Result<()> {
    let (seat, anchor, records) = Seat::read(state, behaviour)?;
    let me = ReplicaId(seat.replica);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tls = Tls::new(&Identity::load_or_create(state)?);
    let acceptor = tls.acceptor()?;
    let pool = Arc::new(ConnectionPool::new(tls.into(), runtime.handle().clone()));
    let own = anchor
        .epoch_config
        .members
        .iter()
        .find(|member| member.replica == me)
        .context("the epoch has no such member")?;
    let about = MemberInfo::decode(&own.about).map_err(|error| anyhow!("{error}"))?;
    let address = std::str::from_utf8(about.address)?.to_owned();
    let listener = runtime.block_on(TcpListener::bind(&address)).context(address)?;
    let (received, inbox) = sync_channel(4096);
    runtime.spawn(listen(listener, acceptor, Arc::clone(&pool), received));
    // The connections run on their own thread until `over` is dropped.
    let (over, ended) = tokio::sync::oneshot::channel::<()>();
    let connections = std::thread::spawn(move || runtime.block_on(ended));

    let begin = Instant::now();
    let time = || begin.elapsed().as_nanos() as Time + 1;
    let parts = EpochParts { me, maker: Box::new(seat), anchor, start: Start::Resume(records) };
    let mut replica = Epochs::start(parts, time()).map_err(|Corrupt| anyhow!("corrupt records"))?;
    let mut commands = 0;
    while !is_over.load(Ordering::Relaxed) {
        if let Ok((from, bytes)) = inbox.recv_timeout(Duration::from_millis(5)) {
            replica.handle(time(), Input::Message { from, bytes: &Bytes::from(bytes) });
        }
        if replica.poll_timeout() <= time() {
            replica.handle(time(), Input::Tick);
        }
        if begin.elapsed() > commands * COMMANDS_EVERY {
            commands += 1;
            let client = u64::from(me.0) << 48 | CLIENT_ID;
            let transaction = TransactionId { client, sequence: commands.into() };
            let payload = command(me, commands)?;
            replica.handle(time(), Input::Submit { transaction, payload: &payload });
        }
        while let Some(output) = replica.poll_output() {
            match output {
                Output::Send { to, bytes } => pool.send(to, ClusterFrameKind::Message, bytes),
                Output::Began(began) => pool.set_epoch(me, &began.epoch_config),
                Output::TakeSnapshot { position } => {
                    replica.handle(time(), Input::Snapshot { position, state: b"another state"[..].into() });
                }
                // It neither persists nor applies anything.
                _ => {}
            }
        }
    }
    drop(over);
    // The thread's result is the error for the dropped sender, which is expected.
    drop(connections.join());
    Ok(())
}

/// Returns the next command in its cycle.
fn command(me: ReplicaId, count: u32) -> Result<Vec<u8>> {
    let put = |key, value| ReplicatedCommand::Put(ReplicatedPut { key, value, expected: u64::MAX });
    let raft = ReplicatedProtocol { protocol: ProtocolKind::Raft as u8, positions: 0, seats: 0 };
    let count_text = count.to_string();
    let wanted = match count % 5 {
        0 => return Ok(vec![0xff; count as usize % 40]),
        1 => ReplicatedCommand::Remove((me.0 + 1 + (count / 5 % 3) as u16) % 4),
        2 => ReplicatedCommand::Protocol(raft),
        3 => put(b"config/enabled", b"false"),
        _ => put(TRACE.as_bytes(), count_text.as_bytes()),
    };
    let mut bytes = vec![0; 256];
    let length = wanted.encode(&mut bytes).map_err(|error| anyhow!("{error}"))?;
    bytes.truncate(length);
    Ok(bytes)
}

/// All Byzantine behaviours.
pub(crate) fn all_behaviours() -> ByzantineBehaviour {
    ByzantineBehaviour {
        equivocates: true,
        half: 0x5555_5555,
        corrupts: true,
        echoes: true,
        fabricates: true,
        poisons: true,
        replays: true,
        ..ByzantineBehaviour::default()
    }
}

type Records = Vec<(Key, Vec<u8>)>;

/// The Byzantine member's identity and behaviour.
#[derive(Debug)]
struct Seat {
    replica: u16,
    cluster: [u8; 32],
    signing: [u8; 32],
    random: [u8; 32],
    behaviour: ByzantineBehaviour,
}

impl Seat {
    /// Reads the identity and the records from the node's database.
    fn read(state: &Path, behaviour: ByzantineBehaviour) -> Result<(Self, Anchor, Records)> {
        let file = state.join("cluster.db");
        let connection = Connection::open(&file).with_context(|| file.display().to_string())?;
        let sql = "SELECT replica, cluster, signing, random, anchor FROM identity";
        let (seat, anchor) = connection.query_row(sql, [], |row| {
            let seat = Self {
                replica: row.get(0)?,
                cluster: row.get(1)?,
                signing: row.get(2)?,
                random: row.get(3)?,
                behaviour,
            };
            Ok((seat, row.get::<_, Vec<u8>>(4)?))
        })?;
        let anchor = Anchor::decoded(&anchor).map_err(|error| anyhow!("invalid anchor: {error:?}"))?;
        let mut statement = connection.prepare("SELECT key, value FROM records")?;
        let rows = statement.query_map([], |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get(1)?)))?;
        let mut records = Vec::new();
        for row in rows {
            let (key, value) = row?;
            records
                .push((Key::decoded(&key).map_err(|error| anyhow!("invalid record key: {error:?}"))?, value));
        }
        Ok((seat, anchor, records))
    }
}

impl ReplicaFactory for Seat {
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
        Config::for_epoch(ReplicaId(self.replica), epoch_config, binding, Digest(self.cluster))
    }

    fn crypto(&self, epoch_config: &EpochConfig) -> Box<dyn Crypto> {
        let keys = Ed25519::new(&self.signing, &self.random, &epoch_config.members, |_| true);
        Box::new(keys.expect("a member's keys"))
    }

    fn replica(&self, kind: ProtocolKind, parts: Parts, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
        start_byzantine(kind, parts, now, self.behaviour, 7)
    }
}

/// Receives the other members' messages.
async fn listen(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    pool: Arc<ConnectionPool>,
    received: SyncSender<(ReplicaId, Vec<u8>)>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(receive(stream, acceptor.clone(), Arc::clone(&pool), received.clone()));
    }
}

async fn receive(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    pool: Arc<ConnectionPool>,
    received: SyncSender<(ReplicaId, Vec<u8>)>,
) -> Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let certificates = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|certificates| certificates.first())
        .context("no client certificate")?;
    let from = pool.member(&Fingerprint::of_certificate(certificates)).context("not a member")?;
    loop {
        let mut header = [0; CLUSTER_FRAME_HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let (kind, length) = read_cluster_frame_header(&header).map_err(|error| anyhow!("{error}"))?;
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await?;
        if kind == ClusterFrameKind::Message {
            // Consensus retransmits dropped messages.
            drop(received.try_send((from, body)));
        }
    }
}

/// A key that it writes repeatedly, so that tests can see that its commands are ordered.
pub(crate) const TRACE: &str = "liar/was/here";
/// The low bits of its client ID.
const CLIENT_ID: u64 = 0x6c69_6172;
const COMMANDS_EVERY: Duration = Duration::from_millis(100);
