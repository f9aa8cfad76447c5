//! Lets a move recognise the entries that its earlier attempts have stored. Otherwise `--ignore-existing` would decline
//! them, and without `--times` they would be sent again, so their sources could never be removed.
//!
//! An attempt that ends early looks up each name that it has received, and records those that have got a new inode with
//! the expected content. A killed attempt records nothing, so only their times can identify its files.
use std::io;
use std::path::PathBuf;

use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{Entry, EntryKind};
use nix::sys::stat::FileStat;

use super::moving::has_size;
use crate::journal::Journal;
use crate::policies::Policies;
use crate::receive::context::Context;
use crate::receive::resources::Resources;
use crate::report::identity;
use crate::spill::Spill;

/// The stored entries of one job. It is empty unless the job is a move.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    file: Option<PathBuf>,
    earlier: Option<Journal>,
    /// For each entry of this attempt: the inode and the ctime that its name had, and its [`source_version`].
    expected: Spill,
}

impl Arrivals {
    pub(super) fn open(plan: &Policies, resources: &Resources) -> Self {
        let is_needed = plan.update.is_only_copy && !plan.is_dry_run() && !plan.hides_destination;
        let file = if is_needed { resources.moves_journal.clone() } else { None };
        // An unreadable journal counts as an empty one.
        let earlier = file.as_deref().and_then(|file| Journal::open_existing(file).ok()?);
        let mut expected = Spill::default();
        resources.state.iter().for_each(|state| expected.spill_to(state));
        Self { file, earlier, expected }
    }

    /// Whether an earlier attempt has stored this version of the entry as the file that is `found`.
    pub(super) fn contains(&self, entry: &Entry<'_>, found: &FileStat) -> bool {
        self.earlier.as_ref().is_some_and(|journal| journal.contains(&record(&source_version(entry), found)))
    }

    /// Remembers what has an entry's name before this attempt can write it.
    pub(super) fn expect(&mut self, entry: &Entry<'_>, found: Option<&FileStat>) {
        // The offer that precedes a patch has the file's size.
        let is_exempt = matches!(
            entry.header.kind,
            EntryKind::Directory | EntryKind::DirectoryFinal | EntryKind::Patched
        );
        if self.file.is_some() && !is_exempt {
            let (inode, ctime_ns) = found.map(identity).map_or((0, 0), |old| (old.inode, old.ctime_ns));
            self.expected.push(&[&inode.to_le_bytes(), &ctime_ns.to_le_bytes(), &source_version(entry)]);
        }
    }

    /// Whether an earlier attempt has let the sender remove all its sources.
    pub(super) fn is_concluded(&self) -> bool {
        self.earlier.as_ref().is_some_and(|journal| journal.contains(CONCLUDED))
    }

    /// Records that the sender may now remove all its sources. The sender keeps a record too, but loses it with its state.
    pub(crate) fn conclude(&self) {
        let Some(file) = &self.file else { return };
        let recorded = Journal::open(file).and_then(|mut journal| {
            journal.insert(CONCLUDED);
            journal.write()
        });
        if let Err(error) = recorded {
            tracing::warn!(%error, "cannot record the end of a move");
        }
    }

    /// Drops this attempt's entries, because no other attempt follows.
    pub(crate) fn forget(&mut self) {
        self.expected.clear();
    }

    /// Records the entries that this attempt has stored.
    pub(crate) fn save(&self, cx: &mut Context) {
        if let Err(error) = self.write(cx) {
            tracing::warn!(%error, "cannot record the moved files, so their sources may stay");
        }
    }

    fn write(&self, cx: &mut Context) -> io::Result<()> {
        if self.expected.length() == 0 {
            return Ok(());
        }
        let Some(file) = &self.file else { return Ok(()) };
        let mut journal = Journal::open(file)?;
        self.expected
            .for_each(|expected| stored(cx, expected).iter().for_each(|record| journal.insert(record)))?;
        journal.write()
    }
}

/// The journal's record for an expected entry, if that has been stored.
fn stored(cx: &mut Context, expected: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader::new(expected);
    let old_inode = reader.u64().ok()?;
    let old_ctime_ns = reader.i64().ok()?;
    let version = reader.rest();
    let mut reader = Reader::new(version);
    let size = reader.u64().ok()?;
    let mtime_s = reader.i64().ok()?;
    let _mtime_ns = reader.u32().ok()?;
    let found = cx.tree.stat_of(reader.rest())?;
    // FUSE may renumber an untouched file, and a backup changes its ctime, so only both changes show a new one.
    let is_new = found.st_ino != old_inode && identity(&found).ctime_ns != old_ctime_ns;
    let has_time = cx.plan.metadata.rules.omits_times || found.st_mtime == mtime_s;
    let has_content = size == NO_SIZE || found.st_size.unsigned_abs() == size && has_time;
    (is_new && has_content).then(|| record(version, &found))
}

/// The size, the mtime and the name of an entry.
fn source_version(entry: &Entry<'_>) -> Vec<u8> {
    let header = &entry.header;
    let size = if has_size(entry) { header.size } else { NO_SIZE };
    [&size.to_le_bytes()[..], &header.mtime_s.to_le_bytes(), &header.mtime_ns.to_le_bytes(), entry.name]
        .concat()
}

/// A record stops matching if the source or the copy changes.
fn record(source_version: &[u8], copy: &FileStat) -> Vec<u8> {
    let words = [copy.st_ino as i64, copy.st_size, copy.st_mtime, copy.st_mtime_nsec].map(i64::to_le_bytes);
    [words.as_flattened(), source_version].concat()
}

/// It is shorter than the record of any entry.
const CONCLUDED: &[u8] = b"concluded";
/// Stands for the size of a link or a special file.
const NO_SIZE: u64 = u64::MAX;
