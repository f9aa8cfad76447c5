//! The source of an order. It lists the tree, then hashes it and publishes the manifest segment by segment, and serves
//! pieces from the source files or a release's copy. Its state in the part's directory survives a restart.
mod baselines;
mod builder;
mod checksums;
mod delta;
mod estimate;
mod file_reader;
mod hasher;
mod large_file;
mod list;
mod piece_cache;
mod read_ahead;
mod scan;
mod second_read;
mod source_check;
mod span;
mod stage;

use std::fs::{self, DirBuilder, File};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dwcp_abi::wire::SyncFlag;
use dwcp_abi::wire::manifest::{
    MANIFEST_VERSION, ManifestHead, PIECE_BYTES_MAX, PIECE_BYTES_MIN, SEGMENTS_MAX,
};
use dwcp_baselines::orders::{Deltas, Lineage, evict};
use dwcp_compression::content_id;
use dwcp_fstree::{Content, Request, TreeReader, Window};
use dwcp_sys::identity::Identity;

pub use estimate::{Estimate, Unreadable, estimate, estimate_all};
pub use list::list;
pub use piece_cache::{Demand, cached_bytes};
pub use scan::{SavedListing, Tree};

use self::baselines::PendingBaselines;
use self::builder::{Builder, End, head_segment};
use self::checksums::Checksums;
use self::delta::Versions;
use self::file_reader::FileReader;
use self::hasher::Hasher;
use self::piece_cache::PieceCache;
use self::scan::{Listing, Scan, Totals};
use self::second_read::OpenFiles;
use self::source_check::SourceCheck;
use crate::block::{self, Withdrawn};
use crate::buffers::PieceBuffer;
use crate::copies::{ReleaseCopies, ReleaseCopy};
use crate::delta_spool::DeltaSpool;
use crate::error::Error;
use crate::holder::{Encoding, Holder, ManifestId, Status};
use crate::manifest::{Extent, Manifest, Piece, open_state_file, remove_state, sign};

use crate::{lock, runs};

/// The parameters of an [`Origin`].
pub struct OriginSpec {
    /// The order's key.
    pub order: [u8; 16],
    /// The node's identity, which signs the manifest.
    pub identity: Identity,
    /// A directory for this part alone. It is created if it is missing.
    pub directory: PathBuf,
    /// The files to send.
    pub tree: Tree,
    /// `None` disables deltas.
    pub deltas: Option<Deltas>,
}

/// The source's part of an order.
pub struct Origin {
    spec: OriginSpec,
    manifest: Manifest,
    reader: TreeReader,
    window: Window,
    spool: DeltaSpool,
    /// The content ID of each packed file, by entry index. It shows which files of a piece have changed.
    content_ids: File,
    checksums: Checksums,
    lineage: Option<Lineage>,
    pending_baselines: Arc<PendingBaselines>,
    cache: Option<PieceCache>,
    open_files: OpenFiles,
    source_check: Arc<SourceCheck>,
    phase: Mutex<Phase>,
    /// The directory that keeps the complete manifest for a rollback.
    archive: Option<PathBuf>,
    copy: Option<ReleaseCopy>,
    /// It serves a rollback, whose receivers may still have the files that have changed here.
    is_restored: bool,
    /// The number of pieces that the data is split into, within the limits on their size.
    pieces_min: u64,
}

enum Phase {
    /// The next step starts or resumes the work.
    Idle,
    Scanning(Box<Scan>, File),
    Listed(SavedListing),
    Hashing(Box<Hasher>),
    Failed(Error),
}

impl Origin {
    /// Opens the source, and loads the segments that an earlier process has published.
    ///
    /// # Errors
    /// The source's directory or the part's directory cannot be opened.
    pub fn open(mut spec: OriginSpec) -> Result<Self, Error> {
        let reader = spec.tree.reader()?;
        if Request::of_order(spec.tree.options, &spec.tree.filters)?.sync.has(SyncFlag::WholeFile) {
            spec.deltas = None;
        }
        let id = ManifestId::Signed { order: spec.order, source: spec.identity.fingerprint() };
        Ok(Self {
            manifest: Manifest::open_in(&spec.directory, id)?,
            window: runs::window_of(&reader, spec.tree.source.arrives_as()),
            reader,
            spool: DeltaSpool::open(&spec.directory)?,
            content_ids: open_state_file(&spec.directory.join("content-ids"))?,
            checksums: Checksums::open(&spec.directory)?,
            lineage: spec
                .deltas
                .as_ref()
                .map(|deltas| Lineage::new(deltas, &spec.tree.source, &spec.directory)),
            pending_baselines: Arc::default(),
            cache: None,
            open_files: OpenFiles::default(),
            source_check: Arc::new(SourceCheck::new(|| Ok(()))),
            phase: Mutex::new(Phase::Idle),
            archive: None,
            copy: None,
            is_restored: false,
            pieces_min: FORWARDED_PIECES_MIN,
            spec,
        })
    }

    /// Opens the source of the earlier order in `spec`, with its manifest from `archive`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the archive lacks that manifest.
    pub fn restore(spec: OriginSpec, archive: &Path) -> Result<Self, Error> {
        let file = File::open(archived_manifest(archive, spec.order)).map_err(|_| Error::Unavailable)?;
        let manifest = Manifest::load(
            file,
            ManifestId::Signed { order: spec.order, source: spec.identity.fingerprint() },
        );
        if !manifest.tail().is_complete {
            return Err(Error::Unavailable);
        }
        Ok(Self { manifest, is_restored: true, ..Self::open(spec)? })
    }

    /// Calls `verify` after the scan, and before a file is reported as unreadable or changed. If it fails, this origin
    /// publishes nothing more, and a new one continues the order.
    #[must_use]
    pub fn with_source_check(self, verify: impl Fn() -> Result<(), Error> + Send + Sync + 'static) -> Self {
        Self { source_check: Arc::new(SourceCheck::new(verify)), ..self }
    }

    /// Uses a recent listing of the same tree instead of a scan.
    #[must_use]
    pub fn with_listing(self, saved: Option<SavedListing>) -> Self {
        match saved {
            // A resumed source must continue the listing that its published segments are based on.
            Some(saved) if self.manifest.tail().segments == 0 => {
                Self { phase: Mutex::new(Phase::Listed(saved)), ..self }
            }
            Some(_) | None => self,
        }
    }

    /// Keeps the manifest in `archive`, for [`Origin::restore`].
    #[must_use]
    pub fn with_archive(self, archive: Option<PathBuf>) -> Self {
        Self { archive, ..self }
    }

    /// Keeps the hashed content in `copies`, and serves it from there. If the order has a complete copy already, it
    /// continues with that copy's manifest.
    ///
    /// # Errors
    /// That manifest cannot be stored in the part's directory.
    pub fn with_copy(self, copies: &Arc<ReleaseCopies>) -> Result<Self, Error> {
        let copy = ReleaseCopy::new(copies, self.spec.order);
        match copy.load(self.manifest.id()) {
            Some(stored) => self.manifest.extend_from(&stored)?,
            // Only the part of the original order writes the copy, and it may be running too.
            None if self.is_restored => {}
            None => copy.resume(&self.manifest, |piece, plain| self.read_files(piece, plain).map(drop)),
        }
        Ok(Self { copy: Some(copy), ..self })
    }

    /// Serves pieces from the buffers in which they were hashed. The caller must then respect [`Origin::has_work`], and call
    /// [`Origin::handle_tick`].
    #[must_use]
    pub fn with_cache(self) -> Self {
        Self { cache: Some(PieceCache::default()), ..self }
    }

    /// Chooses larger pieces if there is only one receiver. Each piece costs several thread wake-ups at both ends, and
    /// small pieces mainly help forwarders, which pass on only whole ones.
    #[must_use]
    pub fn for_receivers(self, receivers: usize) -> Self {
        let pieces_min = if receivers == 1 { DIRECT_PIECES_MIN } else { FORWARDED_PIECES_MIN };
        Self { pieces_min, ..self }
    }

    /// The window of the source's file system.
    #[must_use]
    pub const fn window(&self) -> &Window {
        &self.window
    }

    /// Call this ten times a second. It performs no I/O, and returns the files that the caller must close.
    pub fn handle_tick(&self, now: Instant, demand: Demand) -> Vec<Arc<Content>> {
        if let Some(cache) = &self.cache {
            cache.handle_tick(now, demand);
        }
        self.open_files.take_expired(now)
    }

    /// Lets the hasher run ahead of the requests for the rest of the order. This call performs no I/O.
    pub fn end_pacing(&self) {
        self.cache.iter().for_each(PieceCache::end_pacing);
    }

    /// Reports whether the paths to all receivers are so fast that the first version of a file is not stored.
    pub fn set_path_fast(&self, is_fast: bool) {
        self.pending_baselines.set_path_fast(is_fast);
    }

    /// Whether [`Origin::step`] should be called now. This call performs no I/O.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.status().is_final && !self.cache.as_ref().is_some_and(PieceCache::blocks_hasher)
    }

    /// Takes a block that is still in memory. It needs no verification, because the digest was computed from these very
    /// bytes. This call performs no I/O.
    #[must_use]
    pub fn take_cached(&self, piece: u32) -> Option<PieceBuffer> {
        let cache = self.cache.as_ref()?;
        if piece < self.status().pieces { cache.take(piece) } else { None }
    }

    /// Lists a few thousand entries or publishes one segment. Call it until [`Status::is_final`] is set.
    ///
    /// # Errors
    /// The source has no readable entry, the order exceeds a limit, or its state cannot be stored. A file that cannot
    /// be read is not an error here; the manifest lists it as failed.
    pub fn step(&self) -> Result<Status, Error> {
        let mut phase = lock(&self.phase);
        match self.advance(std::mem::replace(&mut *phase, Phase::Idle)) {
            Ok(next) => *phase = next,
            Err(error) => {
                *phase = Phase::Failed(error.clone());
                return Err(error);
            }
        }
        Ok(self.status())
    }

    /// Offers the large files to the baseline store. Call it when a receiver has the data.
    pub fn keep_baselines(&self) {
        if let Some(deltas) = &self.spec.deltas {
            self.pending_baselines.offer(
                &deltas.baselines,
                self.spec.identity.fingerprint(),
                self.reader.clone(),
            );
        }
    }

    /// Removes the part's directory after the order has ended.
    pub fn remove(&self) {
        *lock(&self.phase) = Phase::Failed(Error::removed());
        self.keep_baselines();
        self.copy.iter().for_each(ReleaseCopy::remove_if_incomplete);
        remove_state(&self.spec.directory);
    }

    /// As [`Origin::remove`], for an order that did not arrive. The next order is encoded against the version before
    /// this one.
    pub fn cancel(&self) {
        *lock(&self.phase) = Phase::Failed(Error::removed());
        if let Some(lineage) = &self.lineage {
            lineage.revert();
        }
        self.pending_baselines.clear();
        self.remove();
    }

    fn advance(&self, phase: Phase) -> Result<Phase, Error> {
        let (tail, listing) = (self.manifest.tail(), self.spec.directory.join("listing"));
        match phase {
            Phase::Idle if tail.is_complete => Ok(Phase::Idle),
            Phase::Idle if tail.segments == 0 => {
                let scan = Scan::new(&self.spec.tree, Some(&self.spec.directory))?.deferring_opens();
                Ok(Phase::Scanning(Box::new(scan), File::create(listing).map_err(Error::state)?))
            }
            Phase::Idle => {
                let history = self.lineage.as_ref().and_then(Lineage::next);
                let hasher =
                    Hasher::new(&self.manifest, Listing::open(&listing)?, self.file_reader()?, history)?;
                self.hash(Box::new(hasher))
            }
            Phase::Scanning(scan, listing) => self.scan(scan, listing),
            Phase::Listed(mut saved) => {
                let mut listing = File::create(listing).map_err(Error::state)?;
                saved.copy_to(&mut listing).map_err(Error::state)?;
                self.publish_head(saved.totals, listing)
            }
            Phase::Hashing(hasher) => self.hash(hasher),
            Phase::Failed(error) => Err(error),
        }
    }

    fn scan(&self, mut scan: Box<Scan>, mut listing: File) -> Result<Phase, Error> {
        if let Some(entries) = scan.next_entries()? {
            Listing::append(&mut listing, entries).map_err(Error::state)?;
            return Ok(Phase::Scanning(scan, listing));
        }
        self.publish_head(scan.totals, listing)
    }

    /// The listing is durable before segment 0 is published, so a restarted source can continue it.
    fn publish_head(&self, totals: Totals, mut listing: File) -> Result<Phase, Error> {
        // The scan lists a bare mount point as an empty directory.
        self.source_check.run();
        self.source_check.result()?;
        let directory = File::open(&self.spec.directory).map_err(Error::state)?;
        let written = listing.write_all(&Listing::END).and_then(|()| listing.sync_data());
        written.and_then(|()| directory.sync_all()).map_err(Error::state)?;
        let OriginSpec { order, identity, .. } = &self.spec;
        let Totals { files, bytes, data_bytes, .. } = totals;
        let previous_name = self.lineage.as_ref().and_then(|lineage| lineage.begin(files, data_bytes));
        let piece_bytes_min =
            if previous_name.is_some() { NEXT_VERSION_PIECE_BYTES_MIN } else { PIECE_BYTES_MIN };
        let name = self.spec.tree.source.arrives_as();
        let head = ManifestHead {
            version: MANIFEST_VERSION,
            order: *order,
            // Only the holder of the key can compute this signature, so the salt is unpredictable.
            salt: *blake3::hash(&sign(identity, SALT_DOMAIN, order, &[])?).as_bytes(),
            piece_bytes: piece_bytes(bytes, data_bytes, self.pieces_min).max(piece_bytes_min),
            files,
            bytes,
            data_bytes,
            previous_name: previous_name
                .as_deref()
                .filter(|previous| !name.is_empty() && *previous != name)
                .unwrap_or_default(),
            certificate: identity.certificate_der(),
        };
        self.manifest.publish(&head_segment(identity, &head)?)?;
        if let Some(copy) = &self.copy {
            copy.begin(self.manifest.head()?);
        }
        Ok(Phase::Idle)
    }

    fn hash(&self, mut hasher: Box<Hasher>) -> Result<Phase, Error> {
        let tail = self.manifest.tail();
        let mut builder = Builder::new(self.manifest.head()?, &self.spool, &self.window, tail);
        builder.cache = self.cache.as_ref();
        builder.copy = self.copy.as_ref();
        if tail.segments >= PACED_SEGMENTS_MAX || builder.head.files > PACED_FILES_MAX {
            self.end_pacing();
        }
        let end = hasher.fill(&mut builder)?;
        self.source_check.result()?;
        let at = tail.position.entries * CONTENT_ID_BYTES;
        self.content_ids.write_all_at(builder.content_ids.as_flattened(), at).map_err(Error::state)?;
        self.checksums.store(tail.position.pieces, &builder.checksums)?;
        // The history is committed first, because the next order may follow as soon as this one is complete.
        if end == End::Last
            && let Some(lineage) = &self.lineage
        {
            lineage.commit();
        }
        let segment = builder.finish(&self.spec.identity, end)?;
        // No receiver can finish without the last segment, so the copy is complete before the files can be reused.
        if end == End::Last
            && let Some(copy) = &self.copy
        {
            copy.complete(&self.manifest, Some(&segment));
        }
        self.cache.iter().for_each(|cache| cache.set_flushing(true));
        self.manifest.publish(&segment)?;
        self.cache.iter().for_each(|cache| cache.set_flushing(false));
        if end != End::Last {
            return Ok(Phase::Hashing(hasher));
        }
        if let Err(error) = self.archive_manifest() {
            tracing::warn!(%error, "cannot keep a release's manifest; only its receivers can serve a rollback");
        }
        Ok(Phase::Idle)
    }

    fn archive_manifest(&self) -> std::io::Result<()> {
        let Some(archive) = &self.archive else { return Ok(()) };
        DirBuilder::new().recursive(true).mode(0o700).create(archive)?;
        fs::copy(self.spec.directory.join("manifest"), archived_manifest(archive, self.spec.order))?;
        evict(archive)
    }

    fn file_reader(&self) -> Result<FileReader, Error> {
        let head = self.manifest.head()?;
        Ok(FileReader {
            tree: self.reader.clone(),
            window: self.window.clone(),
            versions: self.versions(),
            head: Arc::clone(head),
            source_check: Arc::clone(&self.source_check),
        })
    }

    fn versions(&self) -> Option<Versions> {
        let (lineage, baselines) =
            (self.lineage.as_ref()?, Arc::clone(&self.spec.deltas.as_ref()?.baselines));
        let pending = Arc::clone(&self.pending_baselines);
        Some(Versions { previous: lineage.previous(), baselines, pending })
    }

    /// Reads a piece without verifying it, and returns whether its files still have their sizes and mtimes.
    fn read_files(&self, piece: &Piece<'_>, plain: &mut [u8]) -> Result<bool, Error> {
        let mut has_same_status = true;
        let mut parts = piece.split(plain);
        for read in runs::map(&self.window, &self.reader, &mut parts, |reader, (extent, out)| {
            self.open_files.read(reader, extent, out)
        }) {
            has_same_status &= read?;
        }
        Ok(has_same_status)
    }

    /// Whether a packed file's content is the one that was hashed.
    fn is_unchanged(&self, extent: &Extent<'_>, content: &[u8]) -> bool {
        let mut hashed = [0; CONTENT_ID_BYTES as usize];
        let is_read = self.content_ids.read_exact_at(&mut hashed, extent.index * CONTENT_ID_BYTES).is_ok();
        is_read && content_id(content).0 == hashed
    }
}

impl Holder for Origin {
    fn status(&self) -> Status {
        self.manifest.status()
    }

    fn check(&self, piece: u32, block: &[u8]) -> Result<(), Error> {
        block::check(&self.manifest, piece, block)
    }

    fn segment(&self, number: u32) -> Result<Vec<u8>, Error> {
        self.manifest.segment_bytes(number)
    }

    /// If no copy has the piece, and its files have changed since they were hashed, the block withdraws them.
    fn read_block(&self, piece: u32, encoding: Encoding) -> Result<PieceBuffer, Error> {
        if let Some(block) = self.take_cached(piece) {
            return Ok(block);
        }
        let (segment, head) = (self.manifest.segment_of(piece)?, self.manifest.head()?);
        let piece = segment.piece(piece);
        if encoding == Encoding::Delta
            && let Some(block) = self.spool.block(head, &piece)
        {
            return Ok(block.into());
        }
        if let Some(block) = self.copy.as_ref().and_then(|copy| copy.read(head, &piece)) {
            return Ok(block);
        }
        let mut out = PieceBuffer::for_content(piece.length as usize);
        let has_same_status = self.read_files(&piece, out.content_mut())?;
        let checksum = block::finish_uncompressed(&mut out);
        let plain = out.content_mut();
        // The checksum alone would not do: a page that contains its own CRC-32C can change without changing that of the
        // piece.
        let is_untouched = has_same_status && self.checksums.get(piece.number) == Some(checksum);
        if is_untouched || head.matches(&piece, plain) {
            return Ok(out);
        }
        if self.is_restored {
            return Err(Error::Unavailable);
        }
        // A withdrawal is final, but the files of an unmounted file system may return.
        self.source_check.run();
        self.source_check.result()?;
        let has_changed = |extent: &Extent<'_>| !self.is_unchanged(extent, &plain[extent.range.clone()]);
        let changed: Vec<bool> = piece.extents.iter().map(has_changed).collect();
        for (extent, _) in piece.extents.iter().zip(&changed).filter(|(_, changed)| **changed) {
            plain[extent.range.clone()].fill(0);
        }
        Ok(Withdrawn::sign(&self.spec.identity, head, piece.number, plain, &changed)?.block(plain).into())
    }
}

fn archived_manifest(archive: &Path, order: [u8; 16]) -> PathBuf {
    archive.join(format!("{:032x}", u128::from_be_bytes(order)))
}

/// Chooses the largest piece size that gives at least `pieces_min` pieces of data. Holes take no time to send, but
/// their pieces must not make the manifest huge.
fn piece_bytes(bytes: u64, data_bytes: u64, pieces_min: u64) -> u32 {
    let wanted =
        (data_bytes / pieces_min).max(bytes >> 16).clamp(PIECE_BYTES_MIN.into(), PIECE_BYTES_MAX.into());
    1 << wanted.ilog2()
}

/// Every piece costs a digest, and every delta a header. With smaller pieces, that would exceed the size of small changes.
const NEXT_VERSION_PIECE_BYTES_MIN: u32 = 256 << 10;
const FORWARDED_PIECES_MIN: u64 = 1024;
/// A piece travels on one lane. With fewer pieces, most lanes would be idle while the last ones arrive.
const DIRECT_PIECES_MIN: u64 = 512;
/// Short segments must leave enough for the rest of the order. The most pieces that an order may have take a quarter.
const PACED_SEGMENTS_MAX: u32 = SEGMENTS_MAX / 8;
/// The entries of more files may need all segments.
const PACED_FILES_MAX: u64 = 1 << 24;
const SALT_DOMAIN: &[u8] = b"dwcp manifest salt\0";
const CONTENT_ID_BYTES: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_of_32_mib_or_more_have_a_thousand_pieces() {
        let piece_bytes = |bytes, data_bytes| piece_bytes(bytes, data_bytes, FORWARDED_PIECES_MIN);
        for bytes in [32 << 20, 100 << 20, 256 << 20, (512 << 20) - 1, 2 << 40] {
            assert!(bytes / u64::from(piece_bytes(bytes, bytes)) >= 1024, "{bytes}");
        }
        assert_eq!(piece_bytes(256 << 20, 256 << 20), 256 << 10);
        assert_eq!((piece_bytes(0, 0), piece_bytes(2 << 40, 1)), (PIECE_BYTES_MIN, PIECE_BYTES_MAX));
    }
}
