//! The benchmark's configurations.
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use dwcp_consensus::{Ed25519, EpochConfig, Member, ProtocolKind, ReplicaId, Rotation};
use dwcp_wan::Emulator;

use super::signatures;

/// One row of a table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) protocol: ProtocolKind,
    pub(super) replicas: u16,
    /// The committee size, if not all replicas vote.
    pub(super) seats: Option<u16>,
    pub(super) tls: bool,
    pub(super) durability: Durability,
    /// A batch is closed at this size, or after 10 ms.
    pub(super) batch_bytes: usize,
    /// Maximum batches per position in the total order.
    pub(super) block_batches: usize,
    /// Which data the clients sign. Every replica verifies those signatures.
    pub(super) signed: Signed,
    /// One-way delay between two sites, to which the replicas are assigned alternately; 0 puts all on loopback.
    pub(super) delay_ms: u64,
}

/// The granularity of client signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signed {
    Nothing,
    /// One signature per frame of transactions.
    Frames,
    /// Every transaction.
    Each,
}

/// How log records are persisted before messages are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Durability {
    /// Not persisted: they exist only in a quorum's memory.
    Memory,
    /// Written to a file, not flushed.
    PageCache,
    /// Written and flushed (fdatasync) once per loop iteration.
    Flushed,
}

impl Durability {
    const ALL: [(Self, &'static str); 3] =
        [(Self::Memory, "memory"), (Self::PageCache, "page-cache"), (Self::Flushed, "fdatasync")];

    pub(super) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(known, _)| *known == self).map_or("", |(_, name)| name)
    }
}

/// The default configuration, which each row modifies.
const DEFAULT_ROW: Row = Row {
    protocol: ProtocolKind::Bullshark,
    replicas: 4,
    seats: None,
    tls: true,
    durability: Durability::Memory,
    batch_bytes: 500_000,
    block_batches: 64,
    signed: Signed::Nothing,
    delay_ms: 0,
};

impl Row {
    /// All rows, by the name of their table.
    pub(super) fn tables() -> Vec<(&'static str, Vec<Self>)> {
        let speed = [ProtocolKind::Bullshark, ProtocolKind::Pbft].into_iter().flat_map(|protocol| {
            let rows =
                [(false, Durability::Memory), (true, Durability::Memory), (true, Durability::PageCache)];
            let rows = rows.into_iter().chain([(true, Durability::Flushed)]);
            rows.map(move |(tls, durability)| Self { protocol, tls, durability, ..DEFAULT_ROW })
        });
        let raft = [Durability::Memory, Durability::Flushed];
        let raft = raft.map(|durability| Self {
            protocol: ProtocolKind::Raft,
            replicas: 3,
            durability,
            ..DEFAULT_ROW
        });
        // One batch per position, as in the papers. If a position took all waiting batches, the cost of ordering would
        // be negligible next to that of the payload.
        let among_16 = Self { batch_bytes: 54_000, block_batches: 1, ..DEFAULT_ROW };
        let among_16 = Self { protocol: ProtocolKind::Pbft, replicas: 16, ..among_16 };
        let committee = [
            among_16,
            Self { protocol: ProtocolKind::TPbft, seats: Some(10), ..among_16 },
            Self { seats: Some(10), ..among_16 },
        ];
        let frames = Self { signed: Signed::Frames, batch_bytes: signatures::BATCH_BYTES, ..DEFAULT_ROW };
        let signed = [
            frames,
            Self { durability: Durability::PageCache, ..frames },
            Self { signed: Signed::Each, ..DEFAULT_ROW },
        ];
        let far = [ProtocolKind::Bullshark, ProtocolKind::Pbft]
            .map(|protocol| [10, 50].map(|delay_ms| Self { protocol, delay_ms, ..DEFAULT_ROW }));
        let scaling = [4, 7, 10].into_iter().flat_map(|replicas| {
            [32_000, 125_000, 500_000].map(|batch_bytes| Self { replicas, batch_bytes, ..DEFAULT_ROW })
        });
        vec![
            ("speed", speed.collect()),
            ("signed", signed.to_vec()),
            ("raft", raft.to_vec()),
            ("committee", committee.to_vec()),
            ("far", far.concat()),
            ("scaling", scaling.collect()),
        ]
    }

    pub(super) fn label(&self) -> String {
        let seats = self.seats.map(|seats| format!("{seats} of ")).unwrap_or_default();
        let cipher = if self.tls { "TLS" } else { "clear" };
        let signed = match self.signed {
            Signed::Nothing => "",
            Signed::Frames => ", signed frames",
            Signed::Each => ", each signed",
        };
        let delay = if self.delay_ms > 0 { format!(", {} ms", self.delay_ms) } else { String::new() };
        let records = format!("{}, {} kB{signed}{delay}", self.durability.name(), self.batch_bytes / 1000);
        format!("{}, {seats}{} replicas, {cipher}, {records}", self.protocol.name(), self.replicas)
    }

    /// Where a replica listens for replicas (0) and for clients (1).
    pub(super) fn address(&self, number: u16, side: u16) -> SocketAddr {
        if self.delay_ms > 0 {
            return SocketAddr::new(Emulator::ADDRESSES[site(number)], 6100 + 2 * number + side);
        }
        SocketAddr::from(([127, 0, 79, 1 + number as u8], 6100 + side))
    }

    /// The epoch of all replicas. A fixed PBFT committee serves as the comparison for a committee that is selected by
    /// trust.
    pub(super) fn epoch_config(&self) -> Result<EpochConfig> {
        let rotation = self.seats.map(|seats| Rotation { positions: 1 << 40, seats });
        let mut epoch_config = EpochConfig::new(0, self.protocol, members(self.replicas), rotation)
            .context("invalid epoch configuration")?;
        if epoch_config.rotation.is_none() {
            epoch_config.committee.truncate(self.seats.unwrap_or(self.replicas).into());
        }
        Ok(epoch_config)
    }
}

/// `count` replicas with their public keys.
pub(super) fn members(count: u16) -> Vec<Member> {
    let member = |number| Member {
        replica: ReplicaId(number),
        keys: Ed25519::public_keys(&signing(number), &random(number)).expect("keys of the bench"),
        about: Arc::from([]),
    };
    (0..count).map(member).collect()
}

/// The end of the emulated link at which a replica runs.
pub(super) fn site(number: u16) -> usize {
    usize::from(number % 2)
}

/// A replica's secret keys, which are fixed because they protect nothing here.
pub(super) fn signing(number: u16) -> [u8; 32] {
    [number as u8 + 1; 32]
}

pub(super) fn random(number: u16) -> [u8; 32] {
    let mut bytes = signing(number);
    bytes[31] = 0;
    bytes
}
