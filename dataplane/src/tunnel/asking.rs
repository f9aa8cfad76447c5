//! Finds a file that the peer has and that resembles a connection's data, so that frames can be sent as deltas against
//! it. [`super::memory`] keeps one instance per lane.
//!
//! One bulk connection is selected at a time. A sample of its data is compared with the files sent to and received from
//! the peer. The best match is loaded, and the peer is asked whether it still has it ([`super::answering`]). Once it
//! confirms, frames may reference the file until another query replaces or cancels it; queries are ordered with the
//! frames. Only the connection's own data is sampled, so that frame lengths cannot leak the contents of another
//! connection.
use std::time::{Duration, Instant};

use dwcp_abi::wire::{ContentId, Held, TunnelKind, tunnel_frame};
use dwcp_hde::{Against, Encoded, Encoder, MemoryBaseline};

use super::past::Key;
use super::reading::{Order, Version};
use crate::baselines::Features;

/// The state of this node's queries on one lane.
#[derive(Default)]
pub(super) struct Asking {
    /// Bytes to skip, over all connections, before the next connection is selected.
    rest_bytes: u64,
    /// The selected connection, until it goes idle or matches nothing.
    turn: Option<Key>,
    has_spoken: bool,
    spoke_at: Option<Instant>,
    /// Features of its recent data that was not delta-encoded.
    sample: Features,
    /// The sample is complete and a result is pending.
    is_waiting: bool,
    file: Option<File>,
    /// Files that the peer did not have. They are skipped until no other candidate is left.
    absent: Vec<ContentId>,
    /// The number of the latest query. Replies to older ones are ignored.
    number: u64,
    order: Option<Order>,
    says: Option<(u64, Held)>,
}

/// A file that resembles the connection's data.
struct File {
    version: Version,
    /// The peer has confirmed that it has the file.
    is_there: bool,
    /// The expected offset of the next frame in the file.
    hint: u64,
    /// The latest frame had little in common with the file.
    is_astray: bool,
}

impl Asking {
    /// Delta-encodes a frame. Returns `None` if there is no baseline or it does not help.
    pub(super) fn encode(
        &mut self,
        key: Key,
        plain: &[u8],
        encoder: &mut Encoder,
        out: &mut [u8],
    ) -> Option<Encoded> {
        if plain.len() < FRAME_BYTES_MIN {
            return None;
        }
        if self.rest_bytes > 0 {
            self.rest_bytes = self.rest_bytes.saturating_sub(plain.len() as u64);
            return None;
        }
        if *self.turn.get_or_insert(key) != key {
            return None;
        }
        self.has_spoken = true;
        let encoded = self.file.as_mut().and_then(|file| file.encode(plain, encoder, out));
        if encoded.is_some() {
            self.sample = Features::default();
        } else if !self.is_waiting {
            self.sample.add(plain);
            if self.sample.bytes() >= SAMPLE_BYTES {
                self.compare();
            }
        }
        encoded
    }

    /// Whether frames of this length are currently delta-encoded.
    pub(super) fn has_file(&self, length: usize) -> bool {
        length >= FRAME_BYTES_MIN && self.file.as_ref().is_some_and(|file| file.is_there)
    }

    /// Requests a search for files that resemble the sample.
    fn compare(&mut self) {
        let sample = std::mem::take(&mut self.sample);
        self.let_go();
        self.number += 1;
        let order = Order::Like(self.number, sample, self.absent.clone());
        (self.order, self.is_waiting) = (Some(order), true);
    }

    /// Releases the baseline and notifies the peer.
    fn let_go(&mut self) {
        self.number += 1;
        if self.file.take().is_some() {
            self.says = Some((self.number, Held::NOTHING));
        }
    }

    /// Deselects the connection. Another one may be selected after `skip_bytes`.
    fn pass_on(&mut self, rest_bytes: u64) {
        let absent = std::mem::take(&mut self.absent);
        *self = Self { rest_bytes, absent, number: self.number, says: self.says, ..Self::default() };
    }

    /// Handles the result of the search.
    pub(super) fn handle_found(&mut self, number: u64, version: Option<Version>) {
        match version {
            _ if number != self.number => {}
            Some(version) => {
                self.says = Some((number, version.content.held));
                self.file = Some(File { version, is_there: false, hint: 0, is_astray: false });
            }
            None => {
                self.absent.clear();
                self.pass_on(SKIP_BYTES);
            }
        }
    }

    /// Handles the peer's reply.
    pub(super) fn handle_answer(&mut self, number: u64, held: Held) {
        match &mut self.file {
            Some(file) if number == self.number && held == file.version.content.held => {
                (file.is_there, self.is_waiting) = (true, false);
            }
            Some(file) if number == self.number => {
                self.absent.insert(0, file.version.content.held.content);
                self.absent.truncate(ABSENT_MAX);
                self.pass_on(SKIP_BYTES);
            }
            Some(_) | None => {}
        }
    }

    /// Deselects the connection if it has been idle for too long.
    pub(super) fn handle_time(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_spoken) {
            self.spoke_at = Some(now);
        } else if self.spoke_at.is_some_and(|at| now.saturating_duration_since(at) >= IDLE_MAX) {
            self.let_go();
            self.pass_on(0);
        }
    }

    /// Returns the next request for the loader.
    pub(super) fn poll_order(&mut self) -> Option<Order> {
        self.order.take()
    }

    /// Writes the next query frame.
    pub(super) fn poll_frame(&mut self, bytes: &mut [u8]) -> Option<usize> {
        let (number, held) = self.says.take()?;
        tunnel_frame(TunnelKind::Seek, 0, 0, number, &held, bytes).ok()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = |file: &File| file.version.content.bytes.len() + file.version.index.memory_bytes();
        self.file.as_ref().map_or(0, bytes)
    }
}

impl File {
    fn encode(&mut self, plain: &[u8], encoder: &mut Encoder, out: &mut [u8]) -> Option<Encoded> {
        let Version { content, index } = &self.version;
        if !self.is_there || (self.is_astray && !index.has_any_of(&content.bytes, 0, plain)) {
            return None;
        }
        let baseline = MemoryBaseline::named(content.held.content, &content.bytes);
        let against = Against::whole(&baseline, index)?;
        let found = encoder.encode_delta(plain, &against, self.hint, LEVEL, out).ok()?;
        self.hint = found.hint_next;
        self.is_astray = found.literals * 2 > plain.len();
        (!self.is_astray).then_some(found.encoded)
    }
}

/// Shorter frames are interactive, or the tail of a write.
const FRAME_BYTES_MIN: usize = 4096;
/// The sample size needed to identify the largest loadable file by its stored features.
const SAMPLE_BYTES: u64 = 512 * 1024;
/// Bytes skipped after a failed search, so that at most a ninth of unmatched data is sampled.
const SKIP_BYTES: u64 = 8 * SAMPLE_BYTES;
/// The number of absent files to remember, since connections that match different ones may alternate.
const ABSENT_MAX: usize = 16;
/// A selected connection is deselected after this much idle time.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// Zstandard level for literals.
const LEVEL: u8 = 1;
