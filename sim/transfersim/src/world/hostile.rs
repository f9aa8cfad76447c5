//! A hostile peer. It sends frames with valid checksums and invalid contents, in any order and beyond its credit.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    Ack, AttachmentKind, AttachmentMessage, AttachmentPart, BaselineRef, CHUNK_BYTES, ChunkRanges, Close,
    CompareReply, CompareRequest, Consent, ContentId, DictionaryMessage, ErrorCode, FLAG_OWNER,
    FLAG_SPECULATIVE, FetchRequest, FrameHeader, FrameKind, JobAbort, JobAccept, JobDone, JobEnd, JobOpen,
    JobShare, ObjectDone, ObjectEnd, ObjectOpened, ObjectPlain, OfferReply, Promise, RateGrant, Signature,
    SignatureRequest, TreeOptions, Urgency, checksum,
};
use dwcp_engine::{LaneId, PeerId};

use super::disk::{DIR_METADATA, FAILED, LARGE, SMALL, path_of};
use super::worker::{FrameMeta, task_frame};
use super::{Event, World};
use crate::op::Completion;
use crate::scenario::MS;

/// State of the hostile node.
#[derive(Debug, Default)]
pub(super) struct Hostile {
    /// Frames received from honest nodes, which are replayed to them.
    recorded: Vec<Vec<u8>>,
    /// The next sequence number of each connection.
    sequences: std::collections::BTreeMap<usize, u64>,
    frames: u32,
}

/// Maximum number of frames per run.
const FRAMES_MAX: u32 = 1500;
const RECORDED_MAX: usize = 200;

impl World {
    pub(super) fn is_hostile(&self, node: usize) -> bool {
        self.scenario.hostile && node == 2
    }

    /// Consumes all completions and stores some received frames.
    pub(super) fn run_hostile_once(&mut self, node: usize) {
        let worker = 0;
        self.nodes[node].workers[worker].wake_time = None;
        for completion in std::mem::take(&mut self.nodes[node].workers[worker].completions) {
            match completion {
                Completion::LaneUp { lane, .. } => {
                    if let Some(lane) = self.nodes[node].workers[worker].lane_mut(lane) {
                        lane.up = true;
                    }
                }
                Completion::LaneDown { lane } => {
                    self.nodes[node].workers[worker].lanes[lane.0 as usize] = None
                }
                Completion::Arrived { lane } => self.hostile_receive(node, lane),
                _ => {}
            }
        }
    }

    fn hostile_receive(&mut self, node: usize, id: LaneId) {
        let reads = self.rng.chance(900);
        let Some(lane) = self.nodes[node].workers[0].lane_mut(id) else { return };
        if !lane.up || !reads {
            return;
        }
        let (connection, side) = (lane.connection, lane.side);
        let bytes: Vec<u8> = lane.inbox.drain(..).collect();
        self.taken(connection, side, bytes.len() as u64);
        if self.hostile.recorded.len() < RECORDED_MAX && bytes.len() < 4096 {
            self.hostile.recorded.push(bytes);
        }
    }

    /// Sends a few frames on the open lanes, and requests more lanes.
    pub(super) fn hostile_send(&mut self) {
        if self.hostile.frames >= FRAMES_MAX || !self.faults_on() && self.now > 15_000 * MS {
            (0..2).for_each(|peer| self.want_lanes(2, 0, PeerId(peer), 0));
            return;
        }
        let after = self.rng.below(20 * MS);
        self.after(after, Event::HostileSend);
        if !self.nodes[2].up {
            return;
        }
        let lanes = self.rng.below(u64::from(self.scenario.lanes_max) + 1) as u16;
        let peer = PeerId(self.rng.below(2) as u16);
        self.want_lanes(2, 0, peer, lanes);
        for _ in 0..self.rng.below(4) {
            let workers = &self.nodes[2].workers[0];
            let idle: Vec<(usize, usize, usize)> = (workers.lanes.iter().enumerate())
                .filter_map(|(index, lane)| lane.as_ref().map(|lane| (index, lane)))
                .filter(|(_, lane)| lane.up && !lane.closing && lane.sending.is_none())
                .map(|(index, lane)| (index, lane.connection, lane.side))
                .collect();
            if idle.is_empty() {
                return;
            }
            let (index, connection, side) = self.rng.pick(&idle);
            let bytes = self.invalid_frame(connection);
            self.hostile.frames += 1;
            if let Some(lane) = self.nodes[2].workers[0].lane_mut(LaneId(index as u32)) {
                lane.sending = Some((bytes.len() as u64, None));
            }
            self.transmit(connection, side, bytes);
        }
    }

    fn invalid_frame(&mut self, connection: usize) -> Vec<u8> {
        match self.rng.below(20) {
            0 => {
                let mut bytes = vec![0; self.rng.between(1, 200) as usize];
                self.rng.fill(&mut bytes);
                bytes
            }
            1..=3 if !self.hostile.recorded.is_empty() => {
                let index = self.rng.below(self.hostile.recorded.len() as u64) as usize;
                self.hostile.recorded[index].clone()
            }
            4..=9 => self.task(connection),
            _ => self.small_frame(),
        }
    }

    fn random_job(&mut self) -> u64 {
        let jobs: Vec<u64> = self.jobs.iter().map(|job| job.id).collect();
        let known = self.rng.pick(&jobs);
        let other = self.rng.below(40);
        if self.rng.chance(700) { known } else { other }
    }

    fn random_number(&mut self) -> u64 {
        let wide = self.rng.next_u64();
        let near = self.rng.below(6);
        self.rng.pick(&[near, near, near, wide, u64::MAX])
    }

    fn task(&mut self, connection: usize) -> Vec<u8> {
        let next = self.hostile.sequences.entry(connection).or_insert(0);
        let mut sequence = *next;
        *next += 1;
        if self.rng.chance(20) {
            sequence = self.random_number();
        }
        let job = self.random_job();
        let flags = self.rng.pick(&[0, FLAG_OWNER, FLAG_SPECULATIVE, FLAG_OWNER | FLAG_SPECULATIVE]);
        let attempt = self.rng.between(1, 2) as u32;
        if self.rng.chance(500) {
            let pack = self.pack();
            let mut head = Vec::from(self.random_number().to_le_bytes());
            head.extend_from_slice(&attempt.to_le_bytes());
            head.extend_from_slice(&[0; 4]);
            return task_frame(FrameKind::Pack, FrameMeta { job, flags, sequence }, &head, &pack);
        }
        let length = self.rng.pick(&[0, 1, 100, u64::from(CHUNK_BYTES), 7]);
        let claimed = if self.rng.chance(800) { length } else { self.random_number() };
        let mut head = Vec::from(self.random_number().to_le_bytes());
        let near = self.rng.below(4) * u64::from(CHUNK_BYTES);
        let offset = if self.rng.chance(800) { near } else { self.random_number() };
        head.extend_from_slice(&offset.to_le_bytes());
        head.extend_from_slice(&claimed.to_le_bytes());
        head.extend_from_slice(&[self.rng.below(4) as u8, 0, 0, 0]);
        head.extend_from_slice(&attempt.to_le_bytes());
        let data = vec![0x5a; length as usize];
        task_frame(FrameKind::Chunk, FrameMeta { job, flags, sequence }, &head, &data)
    }

    fn pack(&mut self) -> Vec<u8> {
        let mut pack = Vec::new();
        for _ in 0..self.rng.below(6) {
            let kind = self.rng.pick(&[SMALL, LARGE, LARGE, DIR_METADATA, FAILED, 9]);
            pack.push(kind);
            pack.extend_from_slice(&(self.rng.below(6) as u32).to_le_bytes());
            if kind == LARGE {
                pack.extend_from_slice(&self.random_number().to_le_bytes());
                let size = self.rng.pick(&[0, 1, 100, u64::from(CHUNK_BYTES) * 2, u64::MAX]);
                pack.extend_from_slice(&size.to_le_bytes());
                pack.extend_from_slice(&self.random_number().to_le_bytes());
            } else if kind == SMALL {
                pack.extend_from_slice(&3u32.to_le_bytes());
                pack.extend_from_slice(b"bad");
            }
        }
        pack
    }

    fn small_frame(&mut self) -> Vec<u8> {
        let kind = self.rng.pick(FrameKind::ALL);
        let job = self.rng.below(self.jobs.len() as u64) as usize;
        let path = path_of(job);
        let (attempt, object) = (self.rng.between(0, 3) as u32, self.random_number());
        let code = self.rng.pick(ErrorCode::ALL);
        let flag = self.rng.chance(500);
        let mut bytes = vec![0u8; 16 << 10];
        let text = &b"nonsense"[..];
        let (a, b, c) = (self.random_number(), self.random_number(), self.random_number());
        let length = match kind {
            FrameKind::Ack => {
                let mut ack = Ack::new(a);
                for _ in 0..self.rng.below(40) {
                    ack.add(self.random_number() >> 1);
                }
                ack.encode(&mut bytes)
            }
            FrameKind::JobOpen => JobOpen {
                attempt,
                options: TreeOptions::NONE.with(TreeOptions::SKIP_UNCHANGED, flag),
                baselines: flag,
                packs: 0,
                destination: &path,
                filters: b"",
            }
            .encode(&mut bytes),
            FrameKind::Fetch => FetchRequest {
                attempt,
                options: TreeOptions::NONE.with(TreeOptions::SKIP_UNCHANGED, flag),
                sources: &path,
                filters: &path,
            }
            .encode(&mut bytes),
            FrameKind::CompareRequest => {
                let entries = &[7; 64][..8 * self.rng.below(9) as usize];
                CompareRequest { object, offset: self.rng.pick(&[0, 1 << 17, a]), seed: b, entries }
                    .encode(&mut bytes)
            }
            FrameKind::CompareReply => {
                let (present, described) = ([a as u8; 16], [b as u8; 16]);
                CompareReply { object, offset: self.rng.pick(&[0, c]), present, described, sums: text }
                    .encode(&mut bytes)
            }
            FrameKind::ObjectOpened | FrameKind::SparseOpened => {
                let chunks = ChunkRanges::of_bytes([(a.min(b), b)], c);
                let baseline = BaselineRef { content: ContentId([1; 16]), length: if flag { 0 } else { a } };
                ObjectOpened { object, held: flag, chunks, baseline }.encode(&mut bytes)
            }
            FrameKind::ObjectPlain => {
                let chunks = ChunkRanges::of_bytes([(a.min(b), b)], c);
                ObjectPlain { object, chunks }.encode(&mut bytes)
            }
            FrameKind::SignatureRequest => SignatureRequest { object, seed: a }.encode(&mut bytes),
            FrameKind::Signature => {
                let baseline = BaselineRef { content: ContentId([1; 16]), length: b };
                let (offset, total) = (a as u32, c as u32);
                Signature { object, baseline, offset, total, bytes: text }.encode(&mut bytes)
            }
            FrameKind::OfferReply => OfferReply { offer_id: a, missing: text }.encode(&mut bytes),
            FrameKind::Attachment => {
                let part = AttachmentPart { kind: AttachmentKind::Lists, total: a, offset: b, bytes: text };
                AttachmentMessage::Part(part).encode(&mut bytes)
            }
            FrameKind::TaskReturn => {
                bytes[..8].copy_from_slice(&(a >> self.rng.below(60)).to_le_bytes());
                Ok(8)
            }
            FrameKind::Dictionary => {
                DictionaryMessage { id: ContentId([1; 16]), bytes: text }.encode(&mut bytes)
            }
            FrameKind::ObjectEnd => ObjectEnd { object, size: a, digest: [7; 32] }.encode(&mut bytes),
            FrameKind::ObjectDone => ObjectDone { object, code, text }.encode(&mut bytes),
            FrameKind::JobEnd => JobEnd { packs: a, entries: b, objects: c }.encode(&mut bytes),
            FrameKind::JobDone => {
                JobDone { failures: a, text, changes: text, report: text }.encode(&mut bytes)
            }
            FrameKind::JobAbort => JobAbort { code, text }.encode(&mut bytes),
            FrameKind::Close => Close { code, text }.encode(&mut bytes),
            FrameKind::JobShare => JobShare { weight: a as u8, bytes_per_s: b }.encode(&mut bytes),
            FrameKind::Urgency => {
                Urgency { weight: a as u8, due_in_ms: b, bytes_left: c, promise: Promise::Wanted }
                    .encode(&mut bytes)
            }
            FrameKind::RateGrant => RateGrant { bytes_per_s: a, consent: Consent::Given }.encode(&mut bytes),
            FrameKind::Ping | FrameKind::Pong => Ok(8),
            FrameKind::JobAccept => JobAccept { is_query: flag }.encode(&mut bytes),
            FrameKind::Chunk | FrameKind::Pack => Ok(0),
        };
        bytes.truncate(length.unwrap_or(0));
        if self.rng.chance(100) && !bytes.is_empty() {
            let at = self.rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << self.rng.below(8);
        }
        let flags = self.rng.below(2) as u8 * FLAG_OWNER;
        let (id, payload_crc) = (self.random_job(), checksum(&bytes));
        let sequence = if self.rng.chance(800) { u64::from(attempt) } else { 0 };
        let header = FrameHeader { kind, flags, length: bytes.len() as u32, job: id, sequence, payload_crc };
        [&header.to_bytes()[..], &bytes].concat()
    }
}
