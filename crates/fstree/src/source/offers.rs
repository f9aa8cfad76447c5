//! Offers of small files that the receiver may already have. A pack lists them without content, and the content follows
//! only if the receiver requests it. All files of a pack form one offer, and several offers are in flight at once. Used
//! by the scanner.
//!
//! If the reply has the signature of a file's old version, the file is sent as a delta. A file is offered a second time
//! - with its digest, if its signature did not fit into the reply or the receiver may have it under another name;
//! - after the walk, if it is missing and has hard links, because the receiver may have one of the other names.
use super::old_version::{OldVersion, SIGNATURE_BYTES_NEARLY_FULL, parse_signatures};
use super::seen_files::Linked;
use crate::paths::beneath::{self, Links};
use crate::paths::temp_name::split;
use dwcp_abi::wire::OLD_VERSION_SIGNATURE_BYTES;
use dwcp_engine::Offers;
use dwcp_hde::block_sums_bytes;
use nix::errno::Errno;
use std::collections::{BTreeMap, VecDeque};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// The state of a job's offers.
#[derive(Debug, Default)]
pub(crate) struct OfferState {
    /// Whether the receiver may already have files.
    pub(crate) is_wanted: bool,
    /// Whether the receiver replies to offers.
    pub(crate) is_answered: bool,
    /// Sending whole files is faster than computing deltas, so signatures are ignored.
    pub(crate) is_fast: bool,
    /// The directory that is being walked, and the length of its path.
    root: Option<(Arc<OwnedFd>, usize)>,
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
    /// Set if the current file comes from `again` or `late`: its root, the root's path length, and whether it is from
    /// `again`.
    reoffering: Option<(Arc<OwnedFd>, usize, bool)>,
    /// The receiver's old version of the current file.
    pub(crate) old_version: Option<OldVersion>,
    /// The expected size of the signatures for this pack's repeated offers, assuming that the old versions have the
    /// same sizes.
    signature_bytes: usize,
    /// Counts that have not been reported to the engine yet.
    counts: Offers,
}

/// A file that was offered.
#[derive(Debug)]
pub(crate) struct Offer {
    root: Arc<OwnedFd>,
    root_length: usize,
    /// Relative to the destination.
    pub(crate) path: Vec<u8>,
    size: u64,
    old_version: Option<OldVersion>,
    /// Set if the file has other names, which are sent as links to this one.
    pub(crate) linked: Option<Linked>,
    is_again: bool,
}

/// Sending a smaller file costs about as much as offering it.
const BYTES_MIN: u64 = 256;
/// The limit on files in one offer. The receiver compares an offer while the scanner fills the next one, so a tree needs
/// several offers for both to work at the same time.
const FILES_MAX: usize = 2048;
/// This many offers of [`FILES_MAX`] files fill about one pack, and count as one offer in flight.
const FULL_OFFERS_PER_PACK: usize = 4;
/// The limit on offers in flight. The paths of their files stay in memory.
const IN_FLIGHT_MAX: usize = 8;
/// The same limit while files are offered again, because such packs hold few files.
const REOFFERS_IN_FLIGHT_MAX: usize = 16;
/// The limit on files that wait for the end of the walk (about 3 MB). Further ones are sent immediately.
const LATE_MAX: usize = 1 << 14;

impl OfferState {
    /// Whether a file of this size is worth offering.
    pub(crate) fn takes(&self, size: i64) -> bool {
        self.is_wanted
            && self.is_answered
            && self.root.is_some()
            && u64::try_from(size).is_ok_and(|size| size >= BYTES_MIN)
    }

    /// Whether the current file is to be offered again.
    pub(crate) const fn is_reoffering(&self) -> bool {
        self.reoffering.is_some()
    }

    /// Whether the current file's offer needs a digest, because the receiver may have its content.
    pub(crate) fn needs_digest(&self) -> bool {
        matches!(self.reoffering, Some((.., true)))
    }

    /// Records a source's top directory, from which offered files are reopened.
    pub(crate) fn enter(&mut self, directory: &OwnedFd, path_length: usize) {
        // Without a descriptor, its files are sent without an offer.
        self.root = directory.try_clone().ok().map(|root| (Arc::new(root), path_length));
    }

    /// The offer number for the pack that is being filled.
    pub(crate) fn offer_id(&self) -> u64 {
        self.offer_id + 1
    }

    /// Records a file that was added to the pack as an offer.
    pub(crate) fn note(&mut self, path: &[u8], size: u64, linked: Option<Linked>) {
        let reoffering = self.reoffering.take();
        let is_again = reoffering.is_some();
        if let Some((.., true)) = reoffering {
            self.signature_bytes += OLD_VERSION_SIGNATURE_BYTES + block_sums_bytes(size as usize);
        }
        let found = reoffering.map(|(root, root_length, _)| (root, root_length));
        let Some((root, root_length)) = found.or_else(|| self.root.clone()) else { return };
        self.counts.offered.add(size);
        let (path, old_version) = (path.to_vec(), None);
        self.filling.push(Offer { root, root_length, path, size, old_version, linked, is_again });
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
        for (index, mut offer) in offers.into_iter().enumerate() {
            let bits = missing.get(index / 8).copied().unwrap_or(0);
            if bits >> (index % 8) & 1 == 0 {
                self.counts.held.add(offer.size);
                continue;
            }
            offer.old_version = old_versions.remove(&index);
            match offer.old_version {
                Some(OldVersion::Unknown) if !offer.is_again => self.again.push_back(offer),
                None if offer.linked.is_some() && !offer.is_again && self.late.len() < LATE_MAX => {
                    self.late.push_back(offer);
                }
                _ => self.wanted.push_back(offer),
            }
        }
    }

    /// The next file to send or to offer again.
    pub(crate) fn next(&mut self) -> Option<Offer> {
        (self.old_version, self.reoffering) = (None, None);
        let mut offer = match self.wanted.pop_front() {
            Some(offer) => offer,
            None => {
                let offer = self.again.pop_front()?;
                self.reoffering = Some((Arc::clone(&offer.root), offer.root_length, true));
                offer
            }
        };
        self.old_version = offer.old_version.take();
        self.counts.wanted.add(offer.size);
        Some(offer)
    }

    /// The next hard-linked file to offer again. Call this after the walk, when [`OfferState::next`] returns `None`;
    /// the receiver knows the file's other names by then.
    pub(crate) fn next_late(&mut self) -> Option<Offer> {
        let offer = self.late.pop_front()?;
        self.reoffering = Some((Arc::clone(&offer.root), offer.root_length, false));
        self.counts.wanted.add(offer.size);
        Some(offer)
    }

    /// Whether any offered file is still unresolved.
    pub(crate) fn is_open(&self) -> bool {
        let is_settled = self.wanted.is_empty() && self.again.is_empty() && self.late.is_empty();
        !(self.open.is_empty() && self.filling.is_empty() && is_settled)
    }

    /// Whether the scanner must wait for a reply before it continues.
    pub(crate) fn must_wait(&self, is_walked: bool) -> bool {
        let has_more = !self.again.is_empty() || is_walked && !self.late.is_empty();
        let enough = match (has_more, is_walked) {
            (true, _) => REOFFERS_IN_FLIGHT_MAX,
            (false, false) => IN_FLIGHT_MAX,
            (false, true) => 1,
        };
        let full = self.open.values().filter(|offers| offers.len() >= FILES_MAX).count();
        let in_flight = self.open.len() - full + full.div_ceil(FULL_OFFERS_PER_PACK);
        self.wanted.is_empty() && in_flight >= enough
    }
}

impl Offer {
    /// Reopens the file's directory from its root without following symlinks.
    pub(crate) fn parent(&self) -> Result<OwnedFd, Errno> {
        let below = self.path.get(self.root_length..).unwrap_or_default();
        let components = beneath::components(split(below).0, Links::Refuse).ok_or(Errno::EINVAL)?;
        beneath::walk(self.root.as_fd(), &components, Links::Refuse)
    }
}
