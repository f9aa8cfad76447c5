//! Compresses small packs with trained dictionaries, and exchanges the dictionaries with peers.
use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::shm::Algorithm;
use dwcp_abi::wire::{CONTENT_ID_BYTES, ContentId, DictionaryMessage, FrameKind};
use dwcp_compression::{Dictionary, Encoder, Resolver};
use dwcp_engine::Input;
use dwcp_sys::payload_counters::COPIED;
use dwcp_sys::proactor::Span;

use super::{Block, LaneInfo};
use crate::dictionaries::{Holder, PACK_BYTES_MAX};
use crate::shared::SharedState;
use crate::worker::context::Context;
use crate::worker::frame::{PACK_START, PackContents};

/// Compresses a small pack with a dictionary trained on similar files. If the result is shorter than `length_to_beat`
/// and the peer has the dictionary, it replaces the pack's block in the scratch buffer. `interval` is how often to look
/// for a better dictionary.
pub(super) fn compress(
    cx: &mut Context,
    encoder: &mut Encoder,
    lane: &LaneInfo,
    pack: PackContents,
    length_to_beat: usize,
    interval: Duration,
) -> Option<Block> {
    let plain = cx.proactor.bytes(pack.bytes);
    if plain.len() > PACK_BYTES_MAX {
        return None;
    }
    let holder = lane.holder;
    if pack.is_retransmission {
        // The pack may be retransmitted because the peer has lost a dictionary.
        cx.node.dictionaries.reset_peer(holder);
        return None;
    }
    let candidate = cx.node.dictionaries.suited(holder, plain, interval)?;
    let out = &mut cx.scratch[SECOND_START..];
    let encoded = encoder.encode_with_dictionary(plain, candidate.learned.prepared(), out).ok()?;
    let length = Block::of(encoded)?.length;
    if length >= length_to_beat {
        return None;
    }
    if candidate.peer_has_it {
        cx.scratch.copy_within(SECOND_START..SECOND_START + length, PACK_START);
        COPIED.add(length);
        return Some(Block { algorithm: Algorithm::Dictionary, length });
    }
    if cx.node.dictionaries.miss(&candidate, length_to_beat - length) {
        let (kind, payload) = (FrameKind::Dictionary, candidate.learned.message());
        cx.input(Input::SendFrame { lane: lane.id, kind, payload });
    }
    None
}

/// Handles a dictionary from the peer, or its confirmation of one of ours. An error describes the peer's protocol
/// violation.
pub(in crate::worker) fn receive_dictionary(
    cx: &mut Context,
    lane: &LaneInfo,
    payload: Span,
) -> Result<(), String> {
    let holder = lane.holder;
    let received =
        DictionaryMessage::decode(cx.proactor.bytes(payload)).map_err(|error| error.to_string())?;
    if received.bytes.is_empty() {
        cx.node.dictionaries.confirm(holder, received.id);
        return Ok(());
    }
    cx.node.dictionaries.receive(holder, &received).map_err(|error| error.to_string())?;
    let confirmation = DictionaryMessage { id: received.id, bytes: b"" };
    let mut payload = [0; CONTENT_ID_BYTES + 2];
    let written = confirmation.encode(&mut payload);
    debug_assert!(written.is_ok(), "the buffer fits an ID and a length");
    cx.input(Input::SendFrame { lane: lane.id, kind: FrameKind::Dictionary, payload: &payload });
    Ok(())
}

/// A peer's dictionaries, looked up only if a block references one.
pub(super) struct PeerDictionaries {
    node: Arc<SharedState>,
    holder: Holder,
    found: OnceCell<Option<Arc<Dictionary>>>,
}

impl PeerDictionaries {
    pub(super) fn new(node: &Arc<SharedState>, holder: Holder) -> Self {
        Self { node: Arc::clone(node), holder, found: OnceCell::new() }
    }
}

impl Resolver for PeerDictionaries {
    fn dictionary(&self, id: ContentId) -> Option<&Dictionary> {
        let find = || self.node.dictionaries.received_from(self.holder, id);
        self.found.get_or_init(find).as_deref()
    }
}

/// Offset in the scratch buffer for a small pack's second encoding.
const SECOND_START: usize = PACK_START + 2 * PACK_BYTES_MAX;
