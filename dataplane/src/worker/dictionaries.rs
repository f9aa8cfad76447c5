//! Compresses small packs with trained dictionaries, and exchanges the dictionaries with peers.
use std::cell::OnceCell;
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{CONTENT_ID_BYTES, ContentId, FrameKind, GivenDictionary};
use dwcp_engine::{Input, LaneId};
use dwcp_hde::{Baseline, Dictionary, Resolver};
use dwcp_sys::proactor::Span;

use super::Worker;
use super::compression::Compressed;
use super::transmit::PACK_START;
use crate::dictionaries::{Holder, PACK_BYTES_MAX};
use crate::shared::SharedState;

/// Offset in the scratch buffer for a small pack's second encoding.
const SECOND_START: usize = PACK_START + 2 * PACK_BYTES_MAX;

impl Worker {
    /// Also compresses a small pack with a dictionary trained on similar files, and leaves the shorter result in the
    /// scratch buffer. Until the peer has the dictionary, the result in `coded` is used.
    pub(super) fn use_dictionary(
        &mut self,
        id: LaneId,
        (pack, was_sent): (&Arc<Vec<u8>>, bool),
        coded: Option<Compressed>,
    ) -> Option<Compressed> {
        let holder = self.lanes.get(id).and_then(|lane| lane.holder);
        let (Some(holder), Some(interval)) = (holder, self.compressor.dictionary_interval()) else {
            return coded;
        };
        if pack.len() > PACK_BYTES_MAX {
            return coded;
        }
        if was_sent {
            // The pack may be retransmitted because the peer has lost a dictionary.
            self.node.dictionaries.reset_peer(holder);
            return coded;
        }
        let Some(suited) = self.node.dictionaries.suited(holder, pack, interval) else { return coded };
        let second = &mut self.scratch[SECOND_START..];
        let Some(shorter) = self.compressor.encode_with(suited.learned.prepared(), pack, second) else {
            return coded;
        };
        let saved = coded.map_or(pack.len(), |coded| coded.length).saturating_sub(shorter.length);
        if saved == 0 {
            return coded;
        }
        if suited.peer_has_it {
            self.scratch.copy_within(SECOND_START..SECOND_START + shorter.length, PACK_START);
            return Some(shorter);
        }
        if self.node.dictionaries.miss(&suited, saved) {
            let (kind, payload) = (FrameKind::Dictionary, suited.learned.message());
            self.engine_input(Input::SendFrame { lane: id, kind, payload });
        }
        coded
    }

    /// Handles a dictionary from the peer, or its confirmation of one of ours.
    pub(super) fn handle_dictionary(&mut self, id: LaneId, payload: Span) {
        let Some(holder) = self.lanes.get(id).and_then(|lane| lane.holder) else { return };
        let given = match GivenDictionary::decode(self.proactor.bytes(payload)) {
            Ok(given) => given,
            Err(error) => return self.refuse_task(id, &error.to_string()),
        };
        if given.bytes.is_empty() {
            return self.node.dictionaries.confirm(holder, given.id);
        }
        if let Err(error) = self.node.dictionaries.receive(holder, &given) {
            return self.refuse_task(id, &error.to_string());
        }
        let answer = GivenDictionary { id: given.id, bytes: b"" };
        let mut payload = [0; CONTENT_ID_BYTES + 2];
        let written = answer.encode(&mut payload);
        debug_assert!(written.is_ok(), "the buffer fits an ID and a length");
        self.engine_input(Input::SendFrame { lane: id, kind: FrameKind::Dictionary, payload: &payload });
    }

    /// The dictionaries that packs on a lane may reference.
    pub(super) fn peer_dictionaries(&self, id: LaneId) -> PeerDictionaries {
        let holder = self.lanes.get(id).and_then(|lane| lane.holder);
        PeerDictionaries { node: Arc::clone(&self.node), holder, found: OnceCell::new() }
    }
}

/// A peer's dictionaries, looked up only if a block references one.
pub(super) struct PeerDictionaries {
    node: Arc<SharedState>,
    holder: Option<Holder>,
    found: OnceCell<Option<Arc<Dictionary>>>,
}

impl Resolver for PeerDictionaries {
    fn baseline(&self, _id: ContentId) -> Option<&dyn Baseline> {
        None
    }

    fn dictionary(&self, id: ContentId) -> Option<&Dictionary> {
        let find = || self.node.dictionaries.received_from(self.holder?, id);
        self.found.get_or_init(find).as_deref()
    }
}
