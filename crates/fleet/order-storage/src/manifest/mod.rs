//! A manifest on disk. Segments are verified and appended in order; memory holds only an index of the segments and the
//! few that were decoded last.
mod head;
mod segment;

use std::collections::VecDeque;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};

use dwcp_abi::disk::MANIFEST_MAGIC;
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::manifest::{SEGMENT_BYTES_MAX, SEGMENT_DOMAIN, SEGMENTS_MAX};

pub(crate) use head::{Head, sign};
pub(crate) use segment::{Extent, Piece, Position, Segment, has_pieces};
use segment::{Signed, malformed};

use crate::codec::half;
use crate::error::Error;
use crate::holder::{ManifestId, Status};
use crate::lock;

/// The verified segments of one manifest.
#[derive(Debug)]
pub(crate) struct Manifest {
    id: ManifestId,
    file: File,
    head: OnceLock<Arc<Head>>,
    index: Mutex<Index>,
    /// Held while a segment is appended, so that `index` is never locked during I/O.
    appending: Mutex<()>,
    /// Decoded segments by number, most recently used last.
    decoded: Mutex<VecDeque<(u32, Arc<Segment>)>>,
}

#[derive(Debug, Default)]
struct Index {
    slots: Vec<Slot>,
    tail: Tail,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    /// The offset of the segment's length prefix in the file.
    at: u64,
    start: Position,
}

/// The end of the segments that are present.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tail {
    pub(crate) segments: u32,
    pub(crate) position: Position,
    /// The value of the next segment's `previous` field.
    pub(crate) digest: [u8; 16],
    pub(crate) is_complete: bool,
    /// Bytes of the file after its magic number.
    bytes: u64,
}

/// A segment that may be appended.
enum Checked {
    Head(Head),
    Segment(Segment),
}

impl Manifest {
    /// Opens or creates the manifest file in a part's directory, and creates that directory if necessary.
    pub(crate) fn open_in(directory: &Path, id: ManifestId) -> Result<Self, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(Error::state)?;
        let file = open_state_file(&directory.join("manifest"))?;
        if !has_magic(&file) {
            file.write_all_at(&MANIFEST_MAGIC, 0).map_err(Error::state)?;
        }
        // A killed process may have written a segment without flushing it.
        file.sync_all().map_err(Error::state)?;
        for directory in directory.ancestors().take(2).filter(|path| !path.as_os_str().is_empty()) {
            File::open(directory).and_then(|directory| directory.sync_all()).map_err(Error::state)?;
        }
        Ok(Self::load(file, id))
    }

    /// Verifies the segments in a file up to the first invalid one. The next segment overwrites a torn end.
    pub(crate) fn load(file: File, id: ManifestId) -> Self {
        let (head, index, appending, decoded) = Default::default();
        let manifest = Self { id, file, head, index, appending, decoded };
        while let Some(bytes) = read_at(&manifest.file, manifest.tail().bytes) {
            let Ok(checked) = Signed::split(&bytes).and_then(|signed| manifest.check(&signed)) else { break };
            manifest.insert(&bytes, checked);
        }
        manifest
    }

    /// Reads segment 0 of whichever manifest a file holds.
    pub(crate) fn read_head(file: &File) -> Option<Head> {
        let bytes = read_at(file, 0)?;
        Head::verify(ManifestId::Root(*blake3::hash(&bytes).as_bytes()), &Signed::split(&bytes).ok()?).ok()
    }

    /// Whether a file starts with segment 0 of the manifest `id`.
    pub(crate) fn is_in(file: &File, id: ManifestId) -> bool {
        let bytes = read_at(file, 0).unwrap_or_default();
        Signed::split(&bytes).and_then(|signed| Head::verify(id, &signed)).is_ok()
    }

    pub(crate) const fn id(&self) -> ManifestId {
        self.id
    }

    /// Verifies and stores the next segment; an earlier one is ignored. `admit` may refuse a valid segment, and is not
    /// called for segment 0.
    pub(crate) fn append(
        &self,
        bytes: &[u8],
        admit: impl FnOnce(&Segment) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _appending = lock(&self.appending);
        let signed = Signed::split(bytes)?;
        if self.segment_bytes(signed.number).is_ok_and(|known| known == bytes) {
            return Ok(());
        }
        let checked = self.check(&signed)?;
        if let Checked::Segment(segment) = &checked {
            admit(segment)?;
        }
        self.write(bytes)?;
        self.insert(bytes, checked);
        Ok(())
    }

    /// Appends a segment at the source. It is durable before it can be served, so a restarted source never publishes
    /// a different segment with the same number.
    pub(crate) fn publish(&self, bytes: &[u8]) -> Result<(), Error> {
        let _appending = lock(&self.appending);
        let checked = self.check(&Signed::split(bytes)?)?;
        self.write(bytes)?;
        self.sync()?;
        self.insert(bytes, checked);
        Ok(())
    }

    /// Appends the segments of another copy of this manifest.
    pub(crate) fn extend_from(&self, other: &Self) -> Result<(), Error> {
        (0..other.tail().segments)
            .try_for_each(|number| self.append(&other.segment_bytes(number)?, |_| Ok(())))
    }

    /// Makes the stored segments durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.file.sync_data().map_err(Error::state)
    }

    /// Copies the stored segments into an empty file.
    pub(crate) fn copy_to(&self, target: &File) -> std::io::Result<()> {
        let (length, mut buffer) = (MAGIC_BYTES + self.tail().bytes, vec![0; SEGMENT_BYTES_MAX]);
        for at in (0..length).step_by(buffer.len()) {
            let part = &mut buffer[..(length - at).min(SEGMENT_BYTES_MAX as u64) as usize];
            self.file.read_exact_at(part, at)?;
            target.write_all_at(part, at)?;
        }
        Ok(())
    }

    pub(crate) fn head(&self) -> Result<&Arc<Head>, Error> {
        self.head.get().ok_or(Error::Unavailable)
    }

    pub(crate) fn tail(&self) -> Tail {
        lock(&self.index).tail
    }

    /// The status of a holder of all known pieces.
    pub(crate) fn status(&self) -> Status {
        let Tail { segments, position, is_complete, bytes: manifest_bytes, .. } = self.tail();
        let Some(head) = self.head.get() else { return Status::default() };
        // Files can change between the scan and their hashing, so the head's totals are provisional.
        let (files, bytes) = if is_complete { (0, 0) } else { (head.files, head.bytes) };
        Status {
            segments,
            manifest_bytes,
            root: Some(head.root),
            has_manifest: is_complete,
            pieces: position.pieces,
            is_final: is_complete,
            pieces_held: position.pieces,
            piece_bytes: head.piece_bytes,
            bytes_total: position.bytes.max(bytes),
            files_total: position.files.max(files),
            bytes_held: position.bytes,
            bytes_reused: 0,
        }
    }

    /// Returns a segment as the source signed it.
    pub(crate) fn segment_bytes(&self, number: u32) -> Result<Vec<u8>, Error> {
        read_at(&self.file, self.slot(number)?.at).ok_or(Error::Unavailable)
    }

    /// Returns a decoded segment other than segment 0.
    pub(crate) fn segment(&self, number: u32) -> Result<Arc<Segment>, Error> {
        // The segment must stay in the cache meanwhile, or other threads would decode it again.
        let cached = lock(&self.decoded).iter().find(|(known, _)| *known == number).cloned();
        let segment = match cached {
            Some((_, segment)) => segment,
            None => Arc::new(self.decode(number)?),
        };
        self.cache(number, &segment);
        Ok(segment)
    }

    /// Returns the segment that describes a piece.
    pub(crate) fn segment_of(&self, piece: u32) -> Result<Arc<Segment>, Error> {
        let number = {
            let index = lock(&self.index);
            if piece >= index.tail.position.pieces {
                return Err(Error::Unavailable);
            }
            index.slots.partition_point(|slot| slot.start.pieces <= piece) - 1
        };
        self.segment(number as u32)
    }

    fn decode(&self, number: u32) -> Result<Segment, Error> {
        let (Slot { at, start }, head) = (self.slot(number)?, self.head()?);
        let bytes = read_at(&self.file, at).unwrap_or_default();
        let signed = Signed::split(&bytes).ok().filter(|signed| signed.number == number);
        signed.and_then(|signed| Segment::parse(signed.content, head.piece_bytes, start).ok()).ok_or_else(
            || {
                Error::new(
                    ErrorCode::Io,
                    "the stored manifest cannot be read; check the disk of the state directory",
                )
            },
        )
    }

    fn slot(&self, number: u32) -> Result<Slot, Error> {
        lock(&self.index).slots.get(number as usize).copied().ok_or(Error::Unavailable)
    }

    fn cache(&self, number: u32, segment: &Arc<Segment>) {
        let mut decoded = lock(&self.decoded);
        decoded.retain(|(known, _)| *known != number);
        decoded.push_back((number, Arc::clone(segment)));
        if decoded.len() > DECODED_MAX {
            decoded.pop_front();
        }
    }

    /// Verifies that `signed` is the next segment. Only a signed segment is decompressed.
    fn check(&self, signed: &Signed<'_>) -> Result<Checked, Error> {
        let tail = self.tail();
        if signed.number != tail.segments || tail.is_complete {
            return Err(Error::Corrupt("a manifest segment is out of order"));
        }
        let Some(head) = self.head.get() else { return Head::verify(self.id, signed).map(Checked::Head) };
        if !head.has_signed(SEGMENT_DOMAIN, signed.signed, signed.signature) {
            return Err(Error::Corrupt("the source has not signed a manifest segment"));
        }
        if !signed.content.starts_with(&tail.digest) {
            let text =
                "the source has lost its manifest and made another one; cancel the order and place it again";
            return Err(Error::new(ErrorCode::Changed, text));
        }
        let segment = Segment::parse(signed.content, head.piece_bytes, tail.position)?;
        if !segment.header.is_last && signed.number + 1 >= SEGMENTS_MAX {
            let text = format!("the manifest exceeds the limit of {SEGMENTS_MAX} segments; split the order");
            return Err(Error::new(ErrorCode::Busy, text));
        }
        if tail.position.offset != 0
            && self.segment(signed.number - 1)?.unfinished() != segment.entries().next()
        {
            return Err(malformed("a file continues under another entry"));
        }
        Ok(Checked::Segment(segment))
    }

    fn write(&self, bytes: &[u8]) -> Result<(), Error> {
        let record = [&(bytes.len() as u32).to_le_bytes(), bytes].concat();
        self.file.write_all_at(&record, MAGIC_BYTES + self.tail().bytes).map_err(Error::state)
    }

    fn insert(&self, bytes: &[u8], checked: Checked) {
        let before = self.tail();
        let (position, is_complete) = match checked {
            Checked::Head(head) => {
                self.head.get_or_init(|| Arc::new(head));
                (Position::default(), false)
            }
            Checked::Segment(segment) => {
                let segment = Arc::new(segment);
                self.cache(before.segments, &segment);
                (segment.end, segment.header.is_last)
            }
        };
        let (segments, digest) = (before.segments + 1, half(blake3::hash(bytes)));
        let mut index = lock(&self.index);
        index.slots.push(Slot { at: before.bytes, start: before.position });
        index.tail =
            Tail { segments, position, digest, is_complete, bytes: before.bytes + 4 + bytes.len() as u64 };
    }
}

/// Opens or creates a private file in a part's directory.
pub(crate) fn open_state_file(path: &Path) -> Result<File, Error> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map_err(Error::state)
}

/// Removes a part's directory.
pub(crate) fn remove_state(directory: &Path) {
    if let Err(error) = std::fs::remove_dir_all(directory)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(directory = %directory.display(), %error, "cannot remove the state of an order");
    }
}

fn has_magic(file: &File) -> bool {
    let mut magic = [0; 8];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == MANIFEST_MAGIC
}

/// Reads the segment whose length prefix is `at` bytes after the magic number.
fn read_at(file: &File, at: u64) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    file.read_exact_at(&mut length, MAGIC_BYTES + at).ok().filter(|()| at > 0 || has_magic(file))?;
    let mut bytes =
        vec![0; Some(u32::from_le_bytes(length) as usize).filter(|length| *length <= SEGMENT_BYTES_MAX)?];
    file.read_exact_at(&mut bytes, MAGIC_BYTES + at + 4).ok()?;
    Some(bytes)
}

const MAGIC_BYTES: u64 = MANIFEST_MAGIC.len() as u64;
/// Decoded segments in memory, of at most 420 KiB each.
const DECODED_MAX: usize = 8;
