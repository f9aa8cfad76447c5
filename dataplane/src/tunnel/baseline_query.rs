//! Finds a file that the peer has and that resembles a connection's data, so that frames can be sent as deltas against
//! it. [`super::memory`] keeps one instance per lane.
//!
//! One bulk connection is selected at a time. A sample of its data is compared with the files sent to and received from
//! the peer. The best match is loaded, and the peer is asked whether it still has it ([`super::answering`]). Once it
//! confirms, frames may reference the file until another query replaces or cancels it; queries are ordered with the
//! frames. Only the connection's own data is sampled, so that frame lengths cannot leak the contents of another
//! connection.
use std::time::{Duration, Instant};

use dwcp_abi::wire::{BaselineRef, ContentId, TunnelKind, tunnel_frame};
use dwcp_hde::{Encoded, Encoder, MatchContext, MemoryBaseline};

use super::baseline_loader::{IndexedFile, LoadRequest};
use super::history::Key;
use dwcp_baselines::Features;

/// The state of this node's queries on one lane.
#[derive(Default)]
pub(super) struct BaselineQueries {
    /// Bytes to skip, over all connections, before the next connection is selected.
    skip_bytes: u64,
    /// The selected connection, until it goes idle or matches nothing.
    selected: Option<Key>,
    has_sent: bool,
    last_sent: Option<Instant>,
    /// Features of its recent data that was not delta-encoded.
    sample: Features,
    /// The sample is complete and a result is pending.
    is_waiting: bool,
    file: Option<File>,
    /// Files that the peer did not have. They are skipped until no other candidate is left.
    absent: Vec<ContentId>,
    /// The number of the latest query. Replies to older ones are ignored.
    number: u64,
    request: Option<LoadRequest>,
    query: Option<(u64, BaselineRef)>,
}

/// A file that resembles the connection's data.
struct File {
    version: IndexedFile,
    /// The peer has confirmed that it has the file.
    is_confirmed: bool,
    /// The expected offset of the next frame in the file.
    hint: u64,
    /// The latest frame had little in common with the file.
    is_diverged: bool,
}

impl BaselineQueries {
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
        if self.skip_bytes > 0 {
            self.skip_bytes = self.skip_bytes.saturating_sub(plain.len() as u64);
            return None;
        }
        if *self.selected.get_or_insert(key) != key {
            return None;
        }
        self.has_sent = true;
        let encoded = self.file.as_mut().and_then(|file| file.encode(plain, encoder, out));
        if encoded.is_some() {
            self.sample = Features::default();
        } else if !self.is_waiting {
            self.sample.add(plain);
            if self.sample.bytes() >= SAMPLE_BYTES {
                self.search();
            }
        }
        encoded
    }

    /// Whether frames of this length are currently delta-encoded.
    pub(super) fn has_file(&self, length: usize) -> bool {
        length >= FRAME_BYTES_MIN && self.file.as_ref().is_some_and(|file| file.is_confirmed)
    }

    /// Requests a search for files that resemble the sample.
    fn search(&mut self) {
        let sample = std::mem::take(&mut self.sample);
        self.release();
        self.number += 1;
        let request = LoadRequest::Similar(self.number, sample, self.absent.clone());
        (self.request, self.is_waiting) = (Some(request), true);
    }

    /// Releases the baseline and notifies the peer.
    fn release(&mut self) {
        self.number += 1;
        if self.file.take().is_some() {
            self.query = Some((self.number, BaselineRef::NOTHING));
        }
    }

    /// Deselects the connection. Another one may be selected after `skip_bytes`.
    fn deselect(&mut self, skip_bytes: u64) {
        let absent = std::mem::take(&mut self.absent);
        *self = Self { skip_bytes, absent, number: self.number, query: self.query, ..Self::default() };
    }

    /// Handles the result of the search.
    pub(super) fn handle_found(&mut self, number: u64, version: Option<IndexedFile>) {
        match version {
            _ if number != self.number => {}
            Some(version) => {
                self.query = Some((number, version.content.baseline));
                self.file = Some(File { version, is_confirmed: false, hint: 0, is_diverged: false });
            }
            None => {
                self.absent.clear();
                self.deselect(SKIP_BYTES);
            }
        }
    }

    /// Handles the peer's reply.
    pub(super) fn handle_reply(&mut self, number: u64, baseline: BaselineRef) {
        match &mut self.file {
            Some(file) if number == self.number && baseline == file.version.content.baseline => {
                (file.is_confirmed, self.is_waiting) = (true, false);
            }
            Some(file) if number == self.number => {
                self.absent.insert(0, file.version.content.baseline.content);
                self.absent.truncate(ABSENT_MAX);
                self.deselect(SKIP_BYTES);
            }
            Some(_) | None => {}
        }
    }

    /// Deselects the connection if it has been idle for too long.
    pub(super) fn handle_time(&mut self, now: Instant) {
        if std::mem::take(&mut self.has_sent) {
            self.last_sent = Some(now);
        } else if self.last_sent.is_some_and(|at| now.saturating_duration_since(at) >= IDLE_MAX) {
            self.release();
            self.deselect(0);
        }
    }

    /// Returns the next request for the loader.
    pub(super) fn poll_request(&mut self) -> Option<LoadRequest> {
        self.request.take()
    }

    /// Writes the next query frame.
    pub(super) fn poll_frame(&mut self, bytes: &mut [u8]) -> Option<usize> {
        let (number, baseline) = self.query.take()?;
        tunnel_frame(TunnelKind::Seek, 0, 0, number, &baseline, bytes).ok()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let bytes = |file: &File| file.version.content.bytes.len() + file.version.index.memory_bytes();
        self.file.as_ref().map_or(0, bytes)
    }
}

impl File {
    fn encode(&mut self, plain: &[u8], encoder: &mut Encoder, out: &mut [u8]) -> Option<Encoded> {
        let IndexedFile { content, index } = &self.version;
        if !self.is_confirmed || (self.is_diverged && !index.has_any_of(&content.bytes, 0, plain)) {
            return None;
        }
        let baseline = MemoryBaseline::with_id(content.baseline.content, &content.bytes);
        let against = MatchContext::whole(&baseline, index)?;
        let found = encoder.encode_delta(plain, &against, self.hint, LEVEL, out).ok()?;
        self.hint = found.hint_next;
        self.is_diverged = found.literals * 2 > plain.len();
        (!self.is_diverged).then_some(found.encoded)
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
