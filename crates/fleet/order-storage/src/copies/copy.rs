//! Writes and reads the copy of one release. A failure to write only removes the copy, and never fails the order.
//!
//! ```text
//! content     a sparse file that has each piece at its number times the piece size
//! manifest    the signed manifest, which exists only if the content is complete and durable
//! ```
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::manifest::PieceContent;
use dwcp_sys::fs::FREE_BYTES_MIN;

use super::ReleaseCopies;
use crate::buffers::PieceBuffer;
use crate::error::Error;
use crate::holder::ManifestId;
use crate::manifest::{Head, Manifest, Piece, open_state_file, remove_state};
use crate::{block, lock};

/// One thread writes the copy, and any number read it.
pub(crate) struct ReleaseCopy {
    copies: Arc<ReleaseCopies>,
    directory: PathBuf,
    /// It is `None` before the copy has begun, and after a failure. It is never locked during I/O.
    content: Mutex<Option<Arc<File>>>,
}

impl ReleaseCopy {
    pub(crate) fn new(copies: &Arc<ReleaseCopies>, order: [u8; 16]) -> Self {
        Self { copies: Arc::clone(copies), directory: copies.path(order), content: Mutex::default() }
    }

    /// Opens the copy if it is complete, and returns its manifest.
    pub(crate) fn load(&self, id: ManifestId) -> Option<Manifest> {
        let file = File::open(self.directory.join(MANIFEST)).ok()?;
        let manifest = Some(Manifest::load(file, id)).filter(|manifest| manifest.tail().is_complete)?;
        let content = File::open(self.directory.join(CONTENT)).ok()?;
        *lock(&self.content) = Some(Arc::new(content));
        Some(manifest)
    }

    /// Opens the copy for writing, if the release fits.
    pub(crate) fn begin(&self, head: &Head) {
        match self.create(head) {
            Ok(content) => *lock(&self.content) = Some(Arc::new(content)),
            Err(error) => self.abandon(&error),
        }
    }

    /// Continues with a manifest that an earlier process has begun or completed. `read` fills a piece from the source's
    /// files, if that process has not stored it durably.
    pub(crate) fn resume(
        &self,
        manifest: &Manifest,
        read: impl Fn(&Piece<'_>, &mut [u8]) -> Result<(), Error>,
    ) {
        let Ok(head) = manifest.head() else { return };
        self.begin(head);
        for number in 0..manifest.tail().position.pieces {
            self.change(|_| {
                let segment = manifest.segment_of(number)?;
                let piece = segment.piece(number);
                if piece.content == PieceContent::Withdrawn || self.read(head, &piece).is_some() {
                    return Ok(());
                }
                let mut plain = vec![0; piece.length as usize];
                read(&piece, &mut plain)?;
                if !head.matches(&piece, &plain) {
                    return Err(Error::new(
                        ErrorCode::Changed,
                        "its files have changed since they were hashed",
                    ));
                }
                self.store(head, number, &plain);
                Ok(())
            });
        }
        if manifest.tail().is_complete {
            self.complete(manifest, None);
        }
    }

    /// Writes the content of a piece.
    pub(crate) fn store(&self, head: &Head, number: u32, plain: &[u8]) {
        self.change(|content| {
            // Other writers may have taken the space since the copy began.
            if !self.copies.has_room(plain.len() as u64) {
                return Err(no_space(head));
            }
            content.write_all_at(plain, offset(head, number)).map_err(Error::state)
        });
    }

    /// Makes the copy durable. If `manifest` lacks its last segment, that is `last_segment`.
    pub(crate) fn complete(&self, manifest: &Manifest, last_segment: Option<&[u8]>) {
        self.change(|content| {
            content.sync_data().map_err(Error::state)?;
            let temporary = self.directory.join("manifest.new");
            let file = open_state_file(&temporary)?;
            manifest.copy_to(&file).map_err(Error::state)?;
            match last_segment {
                Some(segment) => Manifest::load(file, manifest.id()).publish(segment)?,
                None => file.sync_data().map_err(Error::state)?,
            }
            fs::rename(temporary, self.directory.join(MANIFEST)).map_err(Error::state)?;
            // The copy's directory and that of all copies may both be new.
            let mut directories = self.directory.ancestors().take(3).filter(|path| path.exists());
            directories.try_for_each(|path| File::open(path)?.sync_all()).map_err(Error::state)
        });
    }

    /// Returns a verified piece as an uncompressed block.
    pub(crate) fn read(&self, head: &Head, piece: &Piece<'_>) -> Option<PieceBuffer> {
        let content = self.content()?;
        let mut out = PieceBuffer::for_content(piece.length as usize);
        if piece.content == PieceContent::Zeros {
            out.content_mut().fill(0);
        } else {
            content.read_exact_at(out.content_mut(), offset(head, piece.number)).ok()?;
        }
        block::finish_uncompressed(&mut out);
        head.matches(piece, out.content()).then_some(out)
    }

    /// Removes the copy of an order that has ended before it was hashed completely.
    pub(crate) fn remove_if_incomplete(&self) {
        if self.content().is_some() && !self.directory.join(MANIFEST).exists() {
            remove_state(&self.directory);
        }
    }

    fn create(&self, head: &Head) -> Result<File, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory).map_err(Error::state)?;
        let missing_bytes = head.data_bytes.saturating_sub(allocated_bytes(&self.directory));
        if !self.copies.make_room(missing_bytes, Instant::now()) {
            return Err(no_space(head));
        }
        open_state_file(&self.directory.join(CONTENT))
    }

    fn content(&self) -> Option<Arc<File>> {
        lock(&self.content).clone()
    }

    fn change(&self, change: impl FnOnce(&File) -> Result<(), Error>) {
        if let Some(Err(error)) = self.content().map(|content| change(&content)) {
            self.abandon(&error);
        }
    }

    fn abandon(&self, error: &Error) {
        let directory = self.directory.display();
        tracing::warn!(%directory, %error, "cannot keep a copy of a release; this node serves it only while its files are unchanged");
        *lock(&self.content) = None;
        remove_state(&self.directory);
    }
}

/// The disk space of the copy in `directory`.
pub(super) fn allocated_bytes(directory: &Path) -> u64 {
    let files = [CONTENT, MANIFEST].into_iter().filter_map(|name| fs::metadata(directory.join(name)).ok());
    files.map(|found| found.blocks() * 512).sum()
}

fn offset(head: &Head, number: u32) -> u64 {
    u64::from(number) * u64::from(head.piece_bytes)
}

fn no_space(head: &Head) -> Error {
    let text = format!(
        "the state directory needs {} free bytes in addition to its reserve of {FREE_BYTES_MIN}; free some space there",
        head.data_bytes
    );
    Error::new(ErrorCode::NoSpace, text)
}

const CONTENT: &str = "content";
const MANIFEST: &str = "manifest";
