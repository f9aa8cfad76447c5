//! The pieces that wait for a storage thread. A thread takes all that have arrived, as in a database's group commit. A
//! piece is thus written at once if the storage is idle, and with many others concurrently if the storage is slow.
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use dwcp_abi::wire::swarm::Item;
use dwcp_order_storage::{Accepted, Block, Error, Holder as _, Sink};
use dwcp_swarm::Member;

use super::storage::{Completion, Step};
use crate::shared::PieceBuffer;

/// The request window of the part bounds this queue.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<VecDeque<Arrival>>);

pub(super) struct Arrival {
    pub(super) from: Member,
    pub(super) item: Item,
    pub(super) piece: u32,
    pub(super) bytes: Arc<PieceBuffer>,
}

impl Arrivals {
    pub(super) fn push(&self, arrival: Arrival) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push_back(arrival);
    }

    /// Verifies and writes the oldest pieces. Returns one completion for each refused piece, and one for all others.
    pub(super) fn write(&self, sink: Result<&Sink, Error>) -> Vec<Completion> {
        // A block may be a small delta, so the limit counts decoded pieces.
        let count_max = sink.as_ref().map_or(1, |sink| BATCH_BYTES / sink.status().piece_bytes.max(1));
        let batch = self.take(count_max as usize);
        let Some(first) = batch.first() else { return Vec::new() };
        let blocks: Vec<_> =
            batch.iter().map(|arrival| Block { piece: arrival.piece, bytes: &arrival.bytes }).collect();
        let Accepted { mut held, refused } = match sink.and_then(|sink| sink.accept_all(&blocks)) {
            Ok(accepted) => accepted,
            Err(error) => return vec![first.completion(Err(error))],
        };
        let mut placed: Vec<_> = batch.iter().collect();
        let mut completions: Vec<_> = refused
            .into_iter()
            .rev()
            .map(|(index, error)| placed.remove(index).completion(Err(error)))
            .collect();
        // The sink does not list a piece that it already had.
        held.extend(placed.iter().map(|arrival| arrival.piece));
        held.sort_unstable();
        held.dedup();
        completions.extend(placed.first().map(|arrival| arrival.completion(Ok(Step { held, status: None }))));
        completions
    }

    fn take(&self, count_max: usize) -> Vec<Arrival> {
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = waiting.len().min(count_max);
        waiting.drain(..count).collect()
    }
}

impl Arrival {
    fn completion(&self, result: Result<Step, Error>) -> Completion {
        Completion::Verified { from: self.from, item: self.item, result }
    }
}

const BATCH_BYTES: u32 = 8 << 20;
