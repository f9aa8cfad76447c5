//! Verifies another member's copy by reading random pieces back and checking them against this node's manifest.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::swarm as ipc;
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::swarm::{Frame, Item, LinkKind, Notice, Request, RequestFrame};
use ring::rand::{SystemRandom, generate};

use super::context::Context;
use super::inbox::Message;
use super::link::PeerLink;
use super::queries::Answer;
use super::storage::Storage;
use super::upstream::{Puller, Upstream};
use crate::runtime_config::Refusal;
use crate::shared::PieceBuffer;

pub(super) struct Audit {
    pub(super) token: u64,
    pub(super) order: [u8; 16],
    pub(super) upstream: Upstream,
    sample: Sample,
}

struct Sample {
    unrequested: Vec<u32>,
    requested: Vec<u32>,
    arrived: Vec<(u32, PieceBuffer)>,
    checking: usize,
    has_progressed: bool,
    progressed_at: Instant,
    failure: Option<Refusal>,
}

impl Audit {
    pub(super) fn start(query: &ipc::Audit<'_>, pieces: u32, cx: &mut Context) -> Self {
        let sample = Sample {
            unrequested: choose(query.pieces.clamp(1, PIECES_MAX), pieces),
            requested: Vec::new(),
            arrived: Vec::new(),
            checking: 0,
            has_progressed: false,
            progressed_at: cx.now,
            failure: None,
        };
        let upstream = Upstream::new(PeerLink::dial(query.peer.into(), LinkKind::Audit, query.order, 0, cx));
        Self { token: query.token, order: query.order, upstream, sample }
    }

    /// Returns whether more frames may be waiting.
    pub(super) fn receive(&mut self, now: Instant) -> bool {
        self.upstream.receive(now, &mut self.sample)
    }

    pub(super) fn handle_checked(&mut self, result: Result<(), dwcp_order_storage::Error>) {
        self.sample.checking = self.sample.checking.saturating_sub(1);
        if let Err(error) = result {
            self.sample.fail(error.code(), error.to_string());
        }
    }

    /// `storage` is `None` if the part has ended. Returns false once the audit has ended.
    pub(super) fn maintain(&mut self, storage: Option<&Storage>, cx: &mut Context) -> bool {
        let (sample, link) = (&mut self.sample, &mut self.upstream.link);
        match storage {
            Some(storage) => {
                sample.checking += sample.arrived.len();
                sample.arrived.drain(..).for_each(|(piece, bytes)| storage.check(self.token, piece, bytes));
            }
            None => sample.fail(ErrorCode::Cancelled, "the order has ended on this node".to_owned()),
        }
        while link.is_established()
            && sample.requested.len() + sample.checking < PIPELINE
            && let Some(piece) = sample.unrequested.pop()
        {
            sample.requested.push(piece);
            link.send(&Frame::Request(RequestFrame { request: Request::Piece(piece), accepts_delta: false }));
        }
        if std::mem::take(&mut sample.has_progressed) {
            sample.progressed_at = cx.now;
        }
        if cx.now > sample.progressed_at + PROGRESS_TIMEOUT {
            sample.fail(ErrorCode::Timeout, "no data arrives; check the storage of both nodes".to_owned());
        }
        if let Err(error) = link.maintain(cx) {
            sample.fail(ErrorCode::Timeout, format!("{error}; it may be down, or have no complete copy"));
        }
        let is_done = link.is_established() && sample.requested.len() + sample.checking == 0;
        let result = match sample.failure.take() {
            Some(failure) => Err(failure.prefixed(&format!("cannot verify the copy at `{}`: ", link.peer))),
            None if is_done => Ok(Answer::Done),
            None => return true,
        };
        cx.inbox.post(Message::Answered { token: self.token, result });
        false
    }
}

impl Sample {
    fn fail(&mut self, code: ErrorCode, text: String) {
        self.failure.get_or_insert(Refusal::new(code, text));
    }
}

impl Puller for Sample {
    fn expects(&self, item: Item) -> bool {
        matches!(item, Item::Piece(piece) if self.requested.contains(&piece))
    }

    fn handle_established(&mut self) {}

    fn handle_notice(&mut self, notice: Notice) {
        if let Notice::Unavailable(piece) = notice {
            self.fail(ErrorCode::Integrity, format!("piece {piece} is missing or damaged there"));
        }
    }

    fn handle_data(&mut self, _: usize, is_expected: bool) {
        self.has_progressed |= is_expected;
    }

    fn handle_item(&mut self, item: Item, bytes: PieceBuffer) {
        if let Some(piece) = item.piece() {
            self.requested.retain(|&requested| requested != piece);
            self.arrived.push((piece, bytes));
        }
    }
}

/// Chooses one piece from each of `count` equal ranges. The holder must not be able to predict the choice.
fn choose(count: u32, pieces: u32) -> Vec<u32> {
    let (count, random) = (u64::from(count.min(pieces)), SystemRandom::new());
    let bound = |range: u64| range * u64::from(pieces) / count;
    let offset = || u64::from_le_bytes(generate(&random).expect("getrandom(2) does not fail").expose());
    (0..count).map(|range| (bound(range) + offset() % (bound(range + 1) - bound(range))) as u32).collect()
}

const PIECES_MAX: u32 = 1024;
const PIPELINE: usize = 4;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
