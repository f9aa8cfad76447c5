//! A receiver's files in the part's directory, other than the manifest and the deltas.
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::disk::{PieceMark, ReceiverResult};
use dwcp_outcome::{Cause, list, released};
use dwcp_sys::fs::{Durability, replace};

use crate::codec::append_record;
use crate::error::Error;
use crate::manifest::open_state_file;

/// The result of a receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of regular files in the manifest.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
    /// Entries that `--delete` has removed.
    pub deleted: u64,
    /// Entries that have failed here or at the source.
    pub failed: u64,
    /// Entries that the source has left out, such as named pipes and files that vanished.
    pub omitted: u64,
    /// The first failures and omissions, then notes.
    pub causes: Vec<Cause>,
}

/// The persistent state of a receiver.
#[derive(Debug)]
pub(super) struct State {
    /// The tag in the names of the part's temporary files. It is random, so a partial file with this tag can only hold
    /// data of this manifest.
    pub(super) tag: [u8; 8],
    /// The time at which the part was first opened.
    pub(super) started: (i64, i64),
    /// An earlier process has marked pieces.
    pub(super) is_resumed: bool,
    /// One [`PieceMark`] per piece. It is never flushed: a lost mark only causes the piece to be requested again.
    marks: File,
    result: PathBuf,
    /// The number of omitted entries, in decimal. Release 0.2.0 could not read a result that included it.
    omitted: PathBuf,
    /// The list of causes. The result has their messages, which releases up to 0.4.0 read and write.
    causes: PathBuf,
}

impl State {
    pub(super) fn open(directory: &Path) -> Result<Self, Error> {
        let path = directory.join("tag");
        let tag = match fs::read(&path).ok().and_then(|bytes| bytes.try_into().ok()) {
            Some(tag) => tag,
            None => {
                let tag = RandomState::new().hash_one(directory).to_le_bytes();
                replace(&path, &tag, 0o600, Durability::Synced).map_err(Error::state)?;
                tag
            }
        };
        let started =
            fs::metadata(&path).map(|found| (found.mtime(), found.mtime_nsec())).map_err(Error::state)?;
        let marks = open_state_file(&directory.join("marks"))?;
        let is_resumed = marks.metadata().map_err(Error::state)?.len() > 0;
        Ok(Self {
            tag,
            started,
            is_resumed,
            marks,
            result: directory.join("result"),
            omitted: directory.join("omitted"),
            causes: directory.join("causes"),
        })
    }

    /// The mark that an earlier process has left for a piece.
    pub(super) fn mark_of(&self, piece: u32) -> PieceMark {
        let mut mark = [0];
        let is_read = self.is_resumed && self.marks.read_exact_at(&mut mark, piece.into()).is_ok();
        if is_read { PieceMark::decode(&mark).unwrap_or(PieceMark::Missing) } else { PieceMark::Missing }
    }

    pub(super) fn mark(&self, pieces: Range<u32>, mark: PieceMark) {
        if let Err(error) = self.marks.write_all_at(&vec![mark as u8; pieces.len()], pieces.start.into()) {
            tracing::debug!(%error, "cannot mark a piece; it is requested again after a restart");
        }
    }

    /// Stores the result, without the totals that the manifest has.
    pub(super) fn store_result(&self, summary: &Summary) -> Result<(), Error> {
        if summary.omitted > 0 {
            let count = summary.omitted.to_string();
            replace(&self.omitted, count.as_bytes(), 0o600, Durability::Synced).map_err(Error::state)?;
        }
        if !summary.causes.is_empty() {
            let causes = list::encode(&summary.causes, SHORT_BYTES_MAX);
            replace(&self.causes, &causes, 0o600, Durability::Synced).map_err(Error::state)?;
        }
        let lines = released::write(&summary.causes);
        let mut bytes = Vec::new();
        let lines = &lines.as_bytes()[..lines.floor_char_boundary(SHORT_BYTES_MAX)];
        append_record(
            &mut bytes,
            &ReceiverResult { deleted: summary.deleted, failed: summary.failed, lines },
            lines.len(),
        );
        replace(&self.result, &bytes, 0o600, Durability::Synced).map_err(Error::state)
    }

    pub(super) fn result(&self) -> Option<Summary> {
        let bytes = fs::read(&self.result).ok()?;
        let ReceiverResult { deleted, failed, lines } = ReceiverResult::decode(&bytes).ok()?;
        // Without lines, the list can only be that of an attempt that was killed before it stored its result.
        let causes = match fs::read(&self.causes) {
            Ok(causes) if !lines.is_empty() => list::decode(&causes, released::Origin::Failures),
            _ if failed > 0 => list::decode(lines, released::Origin::Failures),
            _ => list::decode(lines, released::Origin::CompletePart),
        };
        let omitted =
            fs::read_to_string(&self.omitted).ok().and_then(|count| count.parse().ok()).unwrap_or(0);
        Some(Summary { deleted, failed, omitted, causes, ..Summary::default() })
    }
}
