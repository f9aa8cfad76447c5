//! Offers of files that the receiver may already have. A pack lists them without content, and the content follows
//! only if the receiver requests it. All files of a pack form one offer, and several offers are in flight at once. Used
//! by the scanner.
//!
//! If the reply has the signature of a file's old version, the file is sent as a delta. A file is offered again
//! - with its digest, if the receiver may have it under another name;
//! - if its signature did not fit into the reply. It then gets its content ID if many files have only been touched, so that the
//!   receiver can keep them;
//! - after the walk, if it is missing and has hard links, because the receiver may have one of the other names.
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::sync::{Arc, Weak};

use dwcp_abi::wire::{OLD_VERSION_SIGNATURE_BYTES, PATCHED_BYTES_MAX, UNOFFERED_BYTES};
use dwcp_compression::block_sums_bytes;
use dwcp_engine::Offers;
use nix::dir::Type;

use super::directory::{Directory, Holder, Reopened};
use super::entry::{Entry, Name, Origin, Subject};
use super::old_version::{OldVersion, SIGNATURE_BYTES_NEARLY_FULL, parse_signatures};
use super::seen_files::Linked;
use crate::paths::temp_name::split;
use crate::policies::{ContentPolicy, ScanPolicies, Sorting};

/// The state of a job's offers.
#[derive(Debug, Default)]
pub(crate) struct OfferState {
    /// Whether the receiver may already have files.
    is_wanted: bool,
    /// Sending whole files is faster than computing deltas, so signatures are ignored.
    pub(crate) is_fast: bool,
    /// The number of requested copies, less the number of those that the receiver has made.
    refused_copies: i64,
    /// A hard-linked file is offered again without waiting for the end of the walk, because later names wait for it.
    keeps_order: bool,
    /// The top directory of the source that is being packed.
    root: Option<Arc<Root>>,
    /// The number of names that the walk has yielded.
    walked: u64,
    /// A reply has requested a file.
    pub(super) has_requests: bool,
    /// The latest reply has requested most of its files.
    is_mostly_missing: bool,
    /// The number of the latest offer. Offers are numbered from 1.
    offer_id: u64,
    filling: Vec<Offer>,
    /// Offers that await a reply.
    open: BTreeMap<u64, Vec<Offer>>,
    /// Files whose content the receiver has requested.
    wanted: VecDeque<Offer>,
    /// Files to be offered again.
    again: VecDeque<Offer>,
    /// Files to be offered again after the walk.
    late: VecDeque<Offer>,
    /// The files that have left `wanted`, but have not reached a pack.
    wanted_ahead: usize,
    /// The same for `again` and `late`.
    repeated_ahead: usize,
    /// The directory of the latest file that has left one of the queues.
    reopened: Weak<Reopened>,
    /// The expected size of the signatures for this pack's repeated offers, assuming that the old versions have the
    /// same sizes.
    signature_bytes: usize,
    /// The files that had an old version with another size or mtime, and whose content has been compared with it.
    compared: u64,
    /// Those of them that had other content.
    edited: u64,
    /// Counts that have not been reported to the engine yet.
    counts: Offers,
}

/// A file that was offered.
#[derive(Debug)]
pub(crate) struct Offer {
    root: Arc<Root>,
    /// The `st_dev` of its directory.
    device: u64,
    /// Relative to the destination.
    path: Vec<u8>,
    size: u64,
    /// The receiver's old version.
    pub(crate) old_version: Option<Box<OldVersion>>,
    /// Set if the file has other names, which are sent as links to this one.
    pub(crate) linked: Option<Linked>,
    /// The number of its earlier offers.
    repeats: u8,
    /// What identifies the content in its latest offer.
    pub(super) proof: Proof,
    /// It was offered as a copy of another entry.
    pub(super) is_copy: bool,
}

/// The record with which an offer lets the receiver recognise a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    None,
    /// For the file that has the same name.
    ContentId,
    /// For any file.
    Digest,
}

/// A source's top directory, from which offered files are reopened.
#[derive(Debug)]
struct Root {
    directory: Arc<Directory>,
    path_length: usize,
}

/// On the wire, a smaller file costs about as much as its offer.
const BYTES_MIN: u64 = UNOFFERED_BYTES;
/// Such files are not offered among the first names of a local source, which saves a small job one RTT.
const FIRST_NAMES: u64 = 64;
/// The limit on files in one offer. The receiver compares an offer while the scanner fills the next one, so a tree needs
/// several offers for both to work at the same time.
const FILES_MAX: usize = 2048;
/// This many offers of [`FILES_MAX`] files fill about one pack, and count as one offer in flight.
const FULL_OFFERS_PER_PACK: usize = 4;
/// The limit on offers in flight. The paths of their files stay in memory.
const IN_FLIGHT_MAX: usize = 8;
/// The same limit while files are offered again, because such packs hold few files.
/// A receiver remembers 64 replies.
const REOFFERS_IN_FLIGHT_MAX: usize = 48;
/// How often a file may be offered again.
const REPEATS_MAX: u8 = 2;
/// The limit on files that wait for the end of the walk (about 3 MB). Further ones are sent immediately.
const LATE_MAX: usize = 1 << 14;

impl OfferState {
    pub(super) fn new(plan: &ScanPolicies) -> Self {
        Self {
            is_wanted: plan.content.offers,
            keeps_order: plan.walk.sorting == Sorting::Complete,
            ..Self::default()
        }
    }

    /// Decides from which size on an entry of the walk is offered.
    pub(super) fn admit(&mut self, mut entry: Entry, content: ContentPolicy) -> Entry {
        if self.is_wanted
            && let Subject::Name(name) = &mut entry.subject
            && matches!(name.origin, Origin::Walk)
        {
            self.walked += 1;
            // The offer of a tiny file saves only its reading, at both ends, and only if the receiver has the file.
            let saves_reading = !self.is_mostly_missing && !content.attaches_digests;
            // A file server would get several requests for each file that is read, even in a run without changes.
            let has_server = name.holder.open().is_ok_and(|directory| directory.system.has_server());
            let is_worth_an_rtt = has_server || self.walked > FIRST_NAMES;
            name.offered_bytes_min = if saves_reading && is_worth_an_rtt { 0 } else { BYTES_MIN };
        }
        entry
    }

    /// Records a source's top directory.
    pub(super) fn enter(&mut self, directory: &Arc<Directory>, path_length: usize) {
        self.root = Some(Arc::new(Root { directory: Arc::clone(directory), path_length }));
    }

    /// The offer number for the pack that is being filled.
    pub(crate) fn offer_id(&self) -> u64 {
        self.offer_id + 1
    }

    /// Records a file that was added to the pack as an offer.
    pub(super) fn note(&mut self, path: &[u8], name: &Name, size: u64, linked: Option<Linked>) {
        let earlier = name.offer();
        if let Some(earlier) = earlier.filter(|earlier| earlier.old_version.is_some()) {
            let bytes = OLD_VERSION_SIGNATURE_BYTES + block_sums_bytes(size as usize);
            // A touched file needs no signature. If the guess is wrong, the last offer has room for it.
            let is_guess = earlier.proof == Proof::ContentId && earlier.repeats + 1 < REPEATS_MAX;
            self.signature_bytes += if is_guess { self.edited_share_of(bytes) } else { bytes };
        }
        let root = earlier.map(|offer| &offer.root).or(self.root.as_ref());
        self.counts.offered.add(size);
        self.filling.push(Offer {
            root: Arc::clone(root.expect("a source's top directory is packed before its files")),
            device: name.holder.device(),
            path: path.to_vec(),
            size,
            old_version: None,
            linked,
            repeats: earlier.map_or(0, |earlier| earlier.repeats + 1),
            proof: earlier.map_or(Proof::None, |earlier| earlier.proof),
            is_copy: false,
        });
    }

    /// Records whether a file that had a signature has differed from its old version.
    pub(super) fn note_compared(&mut self, is_edited: bool) {
        self.compared += 1;
        self.edited += u64::from(is_edited);
    }

    /// The part of `bytes` that belongs to edited files, with a margin for an error of the sample.
    fn edited_share_of(&self, bytes: usize) -> usize {
        (2 * bytes as u64 * (self.edited + 1) / (self.compared + 1)).min(bytes as u64) as usize
    }

    /// Records that the latest offer is that of a copy. If the receiver requests the file, it is sent.
    pub(super) fn mark_copy(&mut self) {
        if let Some(offer) = self.filling.last_mut() {
            offer.is_copy = true;
            offer.repeats = REPEATS_MAX;
        }
    }

    /// Whether the pack's offer is full: it has [`FILES_MAX`] files, it covers `bytes_max` bytes, or the signatures of
    /// its files would fill a reply.
    pub(crate) fn is_full(&self, bytes_max: u64) -> bool {
        self.filling.len() >= FILES_MAX
            || self.counts.offered.bytes >= bytes_max
            || self.signature_bytes >= SIGNATURE_BYTES_NEARLY_FULL
    }

    /// Ends the current pack and returns its counts for the engine.
    pub(crate) fn close(&mut self) -> Offers {
        if !self.filling.is_empty() {
            self.offer_id += 1;
            self.counts.offer_id = self.offer_id;
            self.open.insert(self.offer_id, std::mem::take(&mut self.filling));
        }
        self.signature_bytes = 0;
        std::mem::take(&mut self.counts)
    }

    /// Handles a reply: one bit per offered file, set if it is wanted, followed by the signatures of old versions.
    pub(crate) fn on_reply(&mut self, offer_id: u64, missing: &[u8]) {
        let offers = self.open.remove(&offer_id).unwrap_or_default();
        let signatures =
            missing.get(offers.len().div_ceil(8)..).filter(|_| !self.is_fast).unwrap_or_default();
        let mut old_versions = parse_signatures(signatures, offers.len());
        let requested: u32 =
            missing.iter().take(offers.len().div_ceil(8)).map(|bits| bits.count_ones()).sum();
        self.is_mostly_missing = 2 * requested as usize > offers.len();
        for (index, mut offer) in offers.into_iter().enumerate() {
            let bits = missing.get(index / 8).copied().unwrap_or(0);
            if bits >> (index % 8) & 1 == 0 {
                self.counts.held.add(offer.size);
                self.refused_copies -= i64::from(offer.is_copy);
                if offer.proof == Proof::ContentId {
                    self.note_compared(false);
                }
                continue;
            }
            self.has_requests = true;
            // A large file is announced next, and its baseline is found then.
            if offer.size <= PATCHED_BYTES_MAX as u64 {
                offer.old_version = old_versions.remove(&index).map(Box::new);
            }
            self.refused_copies += i64::from(offer.is_copy);
            let (is_first, may_repeat) = (offer.repeats == 0, offer.repeats < REPEATS_MAX);
            match offer.old_version.as_deref() {
                Some(OldVersion::Signature { .. }) => self.wanted.push_back(offer),
                _ if offer.linked.is_some() && is_first && self.late.len() < LATE_MAX => {
                    let queue = if self.keeps_order { &mut self.again } else { &mut self.late };
                    queue.push_back(offer);
                }
                Some(OldVersion::Unknown)
                    if may_repeat && offer.proof != Proof::Digest && offer.size >= BYTES_MIN =>
                {
                    self.again.push_back(offer)
                }
                Some(OldVersion::Unsigned) if may_repeat => self.again.push_back(offer),
                _ => self.wanted.push_back(offer),
            }
        }
    }

    /// Treats all unanswered offers as if the receiver had their files, and adds those to `counts`.
    pub(super) fn presume_held(&mut self, counts: &mut Offers) {
        std::mem::take(&mut self.open).values().flatten().for_each(|offer| counts.held.add(offer.size));
    }

    /// Whether the receiver has requested most of the files that were offered as copies.
    pub(crate) const fn refuses_copies(&self) -> bool {
        self.refused_copies > 0
    }

    /// Whether a requested file has not reached a pack.
    pub(super) fn has_wanted(&self) -> bool {
        !self.wanted.is_empty() || self.wanted_ahead > 0
    }

    /// Whether a file can be offered again now. The receiver knows all names of a file only after the walk.
    pub(super) fn has_repeated(&self, is_walked: bool) -> bool {
        !self.again.is_empty() || self.repeated_ahead > 0 || is_walked && !self.late.is_empty()
    }

    /// The next requested file to examine.
    pub(super) fn next_wanted(&mut self) -> Option<Entry> {
        let offer = self.wanted.pop_front()?;
        self.wanted_ahead += 1;
        Some(self.entry_of(offer, u64::MAX))
    }

    /// The next file to examine for a repeated offer.
    pub(super) fn next_repeated(&mut self, is_walked: bool) -> Option<Entry> {
        let queue = if self.again.is_empty() && is_walked { &mut self.late } else { &mut self.again };
        let mut offer = queue.pop_front()?;
        // Hashing costs both nodes a read, which is wasted if the file has been edited.
        let may_be_touched = offer.proof == Proof::None && 4 * self.edited <= 3 * self.compared;
        offer.proof = match offer.old_version.as_deref() {
            Some(OldVersion::Unknown) => Proof::Digest,
            Some(OldVersion::Unsigned) if may_be_touched => Proof::ContentId,
            Some(OldVersion::Unsigned | OldVersion::Signature { .. }) | None => Proof::None,
        };
        self.repeated_ahead += 1;
        Some(self.entry_of(offer, 0))
    }

    /// Records that one of these entries is the next in the pack.
    pub(super) fn on_turn(&mut self, entry: &Entry) {
        let Some(name) = entry.name() else { return };
        let Some(offer) = name.offer() else { return };
        let is_repeated = name.offered_bytes_min == 0;
        let ahead = if is_repeated { &mut self.repeated_ahead } else { &mut self.wanted_ahead };
        *ahead -= 1;
        self.counts.wanted.add(offer.size);
    }

    fn entry_of(&mut self, mut offer: Offer, offered_bytes_min: u64) -> Entry {
        let path = std::mem::take(&mut offer.path);
        let root = &offer.root.directory;
        let below = split(&path[offer.root.path_length..]).0;
        let shared =
            self.reopened.upgrade().filter(|latest| Arc::ptr_eq(&latest.root, root) && latest.path == below);
        let reopened =
            shared.unwrap_or_else(|| Reopened::new(Arc::clone(root), below.to_vec(), offer.device));
        self.reopened = Arc::downgrade(&reopened);
        let name = Name::new(Holder::Reopened(reopened), Some(Type::File), Origin::Offer(Box::new(offer)));
        Entry { path, subject: Subject::Name(Box::new(Name { offered_bytes_min, ..name })) }
    }

    /// Whether any offered file is still unresolved.
    pub(crate) fn is_open(&self) -> bool {
        !self.open.is_empty() || !self.filling.is_empty() || self.has_wanted() || self.has_repeated(true)
    }

    /// Whether the scanner must wait for a reply before it continues.
    pub(crate) fn must_wait(&self, is_walked: bool) -> bool {
        let enough = match (self.has_repeated(is_walked), is_walked) {
            (true, _) => REOFFERS_IN_FLIGHT_MAX,
            (false, false) => IN_FLIGHT_MAX,
            (false, true) => 1,
        };
        let full = self.open.values().filter(|offers| offers.len() >= FILES_MAX).count();
        let in_flight = self.open.len() - full + full.div_ceil(FULL_OFFERS_PER_PACK);
        !self.has_wanted() && in_flight >= enough
    }
}
