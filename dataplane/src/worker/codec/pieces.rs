//! Compresses the pieces of orders, by the same policy and with the same selector as chunks.
use std::time::Instant;

use dwcp_abi::ipc::Transport;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_compression::{Encoder, Limits, encoded_length_max};
use dwcp_engine::PeerId;
use dwcp_order_storage::{BLOCK_PREFIX, PIECE_BYTES_MAX, content_bytes, uncompressed_content};

use super::selection::ObjectKey;
use super::{Block, Codec, count_block, limits_for};
use crate::shared::PieceBuffer;
use crate::worker::context::Context;

/// A piece may be twice as long as a chunk, so it needs a larger encoder. That is created for the first piece.
pub(super) struct PieceEncoder {
    limits: Limits,
    encoder: Option<Encoder>,
}

impl PieceEncoder {
    pub(super) fn new(transport: &Transport) -> Self {
        Self { limits: limits_for(PIECE_BYTES_MAX, transport), encoder: None }
    }

    fn get(&mut self) -> &mut Encoder {
        self.encoder.get_or_insert_with(|| Encoder::new(self.limits))
    }
}

impl Codec {
    /// Replaces the block of a piece with a compressed one, if that is worthwhile. `part` identifies its sender.
    pub(in crate::worker) fn compress_piece(
        &mut self,
        cx: &mut Context,
        peer: PeerId,
        part: u64,
        piece: u32,
        block: &mut PieceBuffer,
    ) {
        cx.stats.add(Counter::ChunksSent, 1);
        cx.stats.add(Counter::PlainBytesSent, content_bytes(block).map_or(0, u64::from));
        let object = ObjectKey { job: part, object: u64::from(piece / PIECES_PER_OBJECT) };
        // A delta, or a block that a forwarder has received compressed, is passed on as it is.
        let plain = uncompressed_content(block);
        if let Some(compressed) = plain.and_then(|plain| self.compress_content(cx, peer, object, plain)) {
            *block = compressed;
        }
        self.policy.record_chunk(peer, block.len(), cx.now);
    }

    fn compress_content(
        &mut self,
        cx: &mut Context,
        peer: PeerId,
        object: ObjectKey,
        plain: &[u8],
    ) -> Option<PieceBuffer> {
        let path = self.policy.path(peer);
        let conditions = self.policy.conditions(path).filter(|_| self.policy.compresses(path))?;
        let since = Instant::now();
        let encoder = self.piece_encoder.get();
        let capacity = BLOCK_PREFIX.len() + encoded_length_max(plain.len());
        let mut out = PieceBuffer::with_capacity(capacity);
        out.set_length(capacity);
        let (prefix, body) = out.split_at_mut(BLOCK_PREFIX.len());
        prefix.copy_from_slice(&BLOCK_PREFIX);
        let block = self.selection.encode(encoder, &conditions, object, plain, body).and_then(Block::of);
        self.selection.report_trial(|event| cx.control.try_send(event));
        let length = count_block(cx, plain.len() as u64, block, since.elapsed())?;
        out.set_length(BLOCK_PREFIX.len() + length);
        Some(out)
    }
}

/// The worker does not know the files of pieces, so the selector takes this many neighbours as equally compressible.
const PIECES_PER_OBJECT: u32 = 64;
