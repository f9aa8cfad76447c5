//! Chunks as differences to what the other end has: the sender's search for them, and the receiver's baseline.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, CHUNK_BYTES, ChunkHead, Names, PackHead};
use dwcp_engine::{BufferId as Large, FileId, Lack, LaneId};
use dwcp_hde::{DecodeError, Encoded, Known, WINDOW_BYTES};
use dwcp_sys::proactor::Span;

use super::coding::Link;
use super::{Worker, layout};
use crate::baselines::{Against, FileBaseline, Front, Only, Search};

/// What this worker knows of files that have a baseline. The table of all files is asked seldom.
pub(super) struct Differences {
    sent: HashMap<FileId, Sent>,
    received: HashMap<FileId, Received>,
    /// Bytes of a large baseline that are searched at once.
    window_bytes: u64,
    /// Most bytes of all windows.
    windows_bytes_max: usize,
}

struct Sent {
    against: Option<Arc<Against>>,
    search: Search,
    /// When the table was asked.
    asked: Instant,
    used: Instant,
}

struct Received {
    former: Option<Arc<FileBaseline>>,
    own: Option<Arc<OwnedFd>>,
    /// A chunk has gone back for parts that it repeats. Others would wait for it, perhaps on the lane that brings it again.
    is_impatient: bool,
    /// A chunk could not be made of it, and the log says so.
    reported: bool,
    used: Instant,
}

/// What is known of a file is forgotten after so long without use: a baseline takes memory, and a descriptor.
const UNUSED_MAX: Duration = Duration::from_secs(5);

/// A file may get a baseline when its first chunks are sent already.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// Memory of all workers together for parts of large baselines.
const WINDOWS_BYTES_MAX: u64 = 48 << 20;

/// Files of which a worker remembers at once what their chunks may repeat.
const REPEATING_MAX: usize = 4;

impl Differences {
    pub(super) fn new(workers: u16) -> Self {
        let share = WINDOWS_BYTES_MAX / u64::from(workers.max(1));
        // An index takes an eighth more.
        let window_bytes = WINDOW_BYTES.min(share / 9 * 8);
        let (sent, received) = (HashMap::new(), HashMap::new());
        Self { sent, received, window_bytes, windows_bytes_max: share as usize }
    }

    /// Takes the windows of files that rested longest, until there is room for that of `file`.
    fn make_room(&mut self, file: FileId) {
        let room = self.window_bytes as usize / 8 * 9;
        loop {
            let held: usize = self.sent.values().map(|sent| sent.search.ground.memory_bytes()).sum();
            let own = self.sent.get(&file).map_or(0, |sent| sent.search.ground.memory_bytes());
            if held - own + room <= self.windows_bytes_max {
                return;
            }
            let others = self.sent.iter_mut().filter(|(other, _)| **other != file).map(|(_, sent)| sent);
            let oldest =
                others.filter(|sent| sent.search.ground.memory_bytes() > 0).min_by_key(|sent| sent.used);
            let Some(oldest) = oldest else { return };
            oldest.search.ground.rest(self.window_bytes);
        }
    }
}

/// Why a coded chunk has no plain bytes.
pub(super) enum Unmade {
    /// What it was made from is not here.
    Lacks(Lack),
    /// It is no block.
    Nonsense(String),
}

impl Worker {
    /// Whether a chunk of this file may become differences.
    pub(super) fn has_baseline(&mut self, file: FileId) -> bool {
        let (now, node, window_bytes) = (self.now, &self.node, self.differences.window_bytes);
        let look_up = || {
            let against = node.files.against(file);
            let source = against.as_ref().and_then(|_| node.files.own(file));
            Sent { against, search: Search::new(window_bytes, source), asked: now, used: now }
        };
        let sent = self.differences.sent.entry(file).or_insert_with(look_up);
        sent.used = now;
        let is_of_use = sent.against.as_ref().is_some_and(|against| against.is_of_use());
        if !is_of_use && now.saturating_duration_since(sent.asked) > ASK_AGAIN {
            // With new ground: a part of one baseline is none of another.
            *sent = look_up();
        }
        sent.against.as_ref().is_some_and(|against| against.is_of_use())
    }

    /// Writes a chunk's differences into the scratch behind `start`; none where it has no baseline, or nothing in common
    /// with it.
    pub(super) fn code_difference(
        &mut self,
        (lane, link): (LaneId, Link),
        file: FileId,
        head: &ChunkHead,
        data: Span,
        start: usize,
    ) -> Option<Encoded> {
        let sent = self.differences.sent.get(&file)?;
        let against = Arc::clone(sent.against.as_ref().filter(|against| against.is_of_use())?);
        if against.needs_window() {
            self.differences.make_room(file);
        }
        let repeating = self.differences.sent.values().filter(|sent| sent.search.has_repeats()).count();
        let Sent { search, .. } = self.differences.sent.get_mut(&file)?;
        let plain = (head.offset, self.proactor.bytes(data));
        let (encoder, mut ways) = self.coding.for_differences(link, self.lanes.get(lane)?.features);
        ways.repeats &= search.has_repeats() || repeating < REPEATING_MAX;
        let encoded = search.encode((&against, encoder), plain, ways, &mut self.scratch[start..])?;
        if encoded.codec == BlockCodec::Archive {
            self.coding.unpacked_bytes = self.coding.unpacked_bytes.saturating_add(data.length as usize);
        }
        Some(encoded)
    }

    /// Puts the plain bytes of a coded chunk where those of a plain one would be.
    pub(super) fn decode_chunk(
        &mut self,
        file: Option<FileId>,
        head: &ChunkHead,
        buffer: Large,
        coded: u32,
    ) -> Result<(), Unmade> {
        if head.length > u64::from(CHUNK_BYTES) {
            let text = format!("a chunk of {} bytes is larger than any", head.length);
            return Err(Unmade::Nonsense(text));
        }
        let (now, node) = (self.now, &self.node);
        let (former, own) = file.map_or((None, None), |file| {
            let received = self.differences.received.entry(file).or_insert_with(|| Received {
                former: node.files.former(file),
                own: node.files.own(file),
                is_impatient: false,
                reported: false,
                used: now,
            });
            received.used = now;
            (received.former.clone(), received.own.clone())
        });
        let before = own.as_deref().map(|file| Front { file, length: head.offset });
        let made = self.decode_in_place(buffer, coded, head.length as u32, &Only(former.as_deref(), before));
        made.map_err(|error| {
            if error == DecodeError::Early {
                self.proactor.bytes_mut(layout::data(buffer, coded)).copy_from_slice(&self.scratch[..coded as usize]);
                return Unmade::Lacks(Lack::Parts);
            }
            let path = file.map_or_else(|| "nothing open".to_owned(), |file| self.node.files.path(file));
            if !names_baseline(&self.scratch[..coded as usize]) {
                return Unmade::Nonsense(format!("{path}: the chunk at {}: {error}", head.offset));
            }
            let received = file.and_then(|file| self.differences.received.get_mut(&file));
            if received.is_some_and(|received| !std::mem::replace(&mut received.reported, true)) {
                let offset = head.offset;
                tracing::info!(%path, offset, %error, "a chunk cannot be made of what is here: it is to come plain");
            }
            self.figures.add(Counter::DeltaChunksUnmade, 1);
            Unmade::Lacks(if matches!(error, DecodeError::BaselineMissing(_)) { Lack::Baseline } else { Lack::Changed })
        })
    }

    /// Whether a chunk that came at `since` waits for the parts of its file that it repeats. Its lane is noted then.
    pub(super) fn may_wait(&mut self, lane: LaneId, file: Option<FileId>, since: Instant) -> bool {
        let Some(received) = file.and_then(|file| self.differences.received.get_mut(&file)) else {
            return false;
        };
        received.is_impatient = received.is_impatient || !self.waiting.admit(lane, since, self.now);
        self.figures.add(Counter::DeltaChunksUnmade, u64::from(received.is_impatient));
        !received.is_impatient
    }

    /// Puts the plain entries of a coded pack where those of a plain one would be.
    pub(super) fn decode_pack(
        &mut self,
        lane: LaneId,
        head: &PackHead,
        buffer: Large,
        coded: u32,
    ) -> Result<(), String> {
        if head.plain_length > CHUNK_BYTES {
            return Err(format!("a pack of {} bytes is larger than any", head.plain_length));
        }
        let given = self.given_on(lane);
        let made = self.decode_in_place(buffer, coded, head.plain_length, &given);
        made.map_err(|error| format!("pack {}: {error}", head.number))
    }

    /// Puts the plain bytes into the buffer. The block, which is shorter, makes room, and is left in the scratch.
    fn decode_in_place(
        &mut self,
        buffer: Large,
        coded: u32,
        length: u32,
        known: &dyn Known,
    ) -> Result<(), DecodeError> {
        self.checksums.forget(buffer);
        let block = &mut self.scratch[..coded as usize];
        block.copy_from_slice(self.proactor.bytes(layout::data(buffer, coded)));
        let plain = self.proactor.bytes_mut(layout::data(buffer, length));
        self.coding.decode(block, length, known, plain).map(|_| ())
    }

    /// Lets go of baselines that are not in use any more.
    pub(super) fn forget_baselines(&mut self) {
        let (now, files) = (self.now, &self.node.files);
        let is_used = |file, used| now.saturating_duration_since(used) <= UNUSED_MAX && files.knows(file);
        self.differences.sent.retain(|file, sent| is_used(*file, sent.used));
        self.differences.received.retain(|file, received| is_used(*file, received.used));
    }
}

fn names_baseline(block: &[u8]) -> bool {
    let head = block.first_chunk::<BLOCK_HEADER_BYTES>();
    head.and_then(|head| BlockHeader::from_bytes(head).ok()).is_some_and(|head| head.names == Names::Baseline)
}
