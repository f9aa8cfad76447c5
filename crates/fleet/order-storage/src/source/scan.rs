//! Lists a source tree without reading its files, and stores that listing for the hasher.
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, Write as _};
use std::path::Path;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{
    Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, FLAG_OMITTED, Pack, SkipReason, TEXT_BYTES_MAX,
    TreeOptions, WARNING_NAME, extension_records, open_pack,
};
use dwcp_fstree::{Failure, Limits, Request, ScanPlan, Scanner, Source, TreeReader};

use crate::codec::append_record;
use crate::error::Error;
use crate::listing::PACK_BYTES;

/// The source of an order.
#[derive(Debug, Clone)]
pub struct Tree {
    /// The path and the export that confines it.
    pub source: Source,
    /// The order's options.
    pub options: TreeOptions,
    /// The options with values and the filter rules, in the format of a job's `filters` field.
    pub filters: Vec<u8>,
}

impl Tree {
    /// Creates a reader for the files that a scan lists.
    pub(super) fn reader(&self) -> Result<TreeReader, Error> {
        Ok(self.source.reader(&self.plan()?)?)
    }

    fn plan(&self) -> Result<ScanPlan, Error> {
        // In a dry run, the scanner announces every file as an object and reads none.
        let options = self.options.with(TreeOptions::DRY_RUN, true).without(TreeOptions::CHECKSUM);
        Ok(ScanPlan::resolve(&Request::of_order(options, &self.filters)?, 1, 1)?)
    }
}

/// The counts of a scan.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) files: u64,
    pub(super) bytes: u64,
    pub(super) data_bytes: u64,
    /// Files, directories, links and special files.
    pub(super) entries: u64,
    pub(super) unreadable: u64,
}

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Scan {
    scanner: Scanner,
    pack: Vec<u8>,
    /// The entries of the last pack that belong in the listing.
    entries: Vec<u8>,
    deletes: bool,
    refuses_unreadable: bool,
    phase: Phase,
    after_walk: Phase,
    first_failure: Option<Failure>,
    pub(super) totals: Totals,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Walk,
    DirectoryMetadata,
    Done,
}

impl Scan {
    /// Starts a scan. Records that exceed their memory limit spill to a file in `spill`. Without that
    /// directory, the scan omits the final metadata of directories.
    pub(super) fn new(tree: &Tree, spill: Option<&Path>) -> Result<Self, Error> {
        let limits = Limits { dir_metadata_memory_max: DIRECTORY_MEMORY_MAX, ..Limits::default() };
        let scanner = Scanner::new(vec![tree.source.clone()], tree.plan()?, limits);
        let (scanner, after_walk) = match spill {
            Some(spill) => (scanner.spilling_to(spill), Phase::DirectoryMetadata),
            None => (scanner, Phase::Done),
        };
        Ok(Self {
            scanner,
            pack: vec![0; PACK_BYTES],
            entries: Vec::new(),
            deletes: tree.options.has(TreeOptions::DELETE),
            refuses_unreadable: false,
            phase: Phase::Walk,
            after_walk,
            first_failure: None,
            totals: Totals::default(),
        })
    }

    /// Leaves it to the caller to find unreadable small files.
    pub(super) fn deferring_opens(self) -> Self {
        Self { scanner: self.scanner.deferring_opens(), ..self }
    }

    /// Makes the first entry that cannot be read an error.
    pub(super) fn refusing_unreadable(self) -> Self {
        Self { refuses_unreadable: true, ..self }
    }

    /// As [`Scanner::ctime_sum`].
    pub(super) fn ctime_sum(&self) -> i64 {
        self.scanner.ctime_sum()
    }

    /// Returns the next encoded entries, or `None` at the end. A source without any readable entry is an error.
    pub(super) fn next_entries(&mut self) -> Result<Option<&[u8]>, Error> {
        let (filled, next) = match self.phase {
            Phase::Walk => (self.scanner.fill(&mut self.pack), self.after_walk),
            Phase::DirectoryMetadata => (self.scanner.fill_dir_metadata(&mut self.pack), Phase::Done),
            Phase::Done => {
                return match self.first_failure.take() {
                    Some(failure) if self.totals.entries == 0 => Err(Error::Failed(failure.cause)),
                    Some(_) | None => Ok(None),
                };
            }
        };
        if filled.end {
            self.phase = next;
        }
        self.totals.unreadable += filled.failures.iter().filter(|failure| !failure.omitted).count() as u64;
        let unreadable = filled.failures.iter().find(|failure| !failure.omitted).map(incomplete_source);
        self.first_failure = self.first_failure.take().or(filled.failures.into_iter().next());
        let entries = open_pack(&self.pack[..filled.length]).map_or(&[][..], |(_, entries)| entries);
        self.entries.clear();
        for entry in Pack::new(entries).map_while(Result::ok) {
            // The notice of a skipped entry only protects its name from deletion. A stored manifest must not have one,
            // because later orders use that manifest without the options, and would count the notice as a failure.
            if is_skip_notice(&entry) && !self.deletes {
                continue;
            }
            // Every version must compute the same digest for the same tree, so a manifest keeps the released form.
            let entry = Entry { header: dwcp_outcome::entry::untyped(entry.header), ..entry };
            append_record(
                &mut self.entries,
                &entry,
                entry.name.len() + entry.extra.len() + entry.content.len(),
            );
            let totals = &mut self.totals;
            totals.entries +=
                u64::from(!matches!(entry.header.kind, EntryKind::Failed | EntryKind::DirectoryFinal));
            if entry.header.kind == EntryKind::Object {
                totals.files += 1;
                totals.bytes = totals.bytes.saturating_add(entry.header.size);
                totals.data_bytes = totals.data_bytes.saturating_add(data_bytes(&entry));
            }
        }
        // If the source itself is missing or forbidden, the end of the scan reports that with its own code.
        match unreadable {
            Some(error) if self.refuses_unreadable && self.totals.entries > 0 => Err(error),
            Some(_) | None => Ok(Some(&self.entries)),
        }
    }
}

fn incomplete_source(failure: &Failure) -> Error {
    let text = format!(
        "{}; a release or a promised deadline needs every entry, so make that one readable or exclude it",
        failure.cause
    );
    Error::new(ErrorCode::Io, text)
}

fn is_skip_notice(entry: &Entry<'_>) -> bool {
    let has_reason = SkipReason::ALL.iter().any(|reason| *reason as u32 == entry.header.mode);
    entry.header.kind == EntryKind::Failed && entry.name != WARNING_NAME && has_reason
}

/// The size of a file without its holes.
pub(super) fn data_bytes(entry: &Entry<'_>) -> u64 {
    let allocated = extension_records(entry.extra).map_while(Result::ok).find_map(|record| match record {
        EntryExtension::Allocated(bytes) => Some(bytes),
        _ => None,
    });
    allocated.unwrap_or(u64::MAX).min(entry.header.size)
}

/// An entry that owns its bytes.
#[derive(Debug, Clone)]
pub(super) struct Listed {
    pub(super) header: EntryHeader,
    pub(super) name: Vec<u8>,
    extra: Vec<u8>,
    content: Vec<u8>,
}

impl Listed {
    pub(super) fn of(entry: &Entry<'_>) -> Self {
        Self {
            header: entry.header,
            name: entry.name.to_vec(),
            extra: entry.extra.to_vec(),
            content: entry.content.to_vec(),
        }
    }

    pub(super) fn entry(&self) -> Entry<'_> {
        Entry { header: self.header, name: &self.name, extra: &self.extra, content: &self.content }
    }

    /// Converts the entry into a failure with this text.
    pub(super) fn failed(self, text: &str) -> Self {
        let content = text.as_bytes()[..text.len().min(TEXT_BYTES_MAX)].to_vec();
        let (name_length, size) = (self.header.name_length, content.len() as u64);
        let header = EntryHeader { name_length, size, ..EntryHeader::bare(EntryKind::Failed) };
        Self { header, name: self.name, extra: Vec::new(), content }
    }

    /// As [`Listed::failed`], but the entry is only reported and does not fail the order.
    pub(super) fn omitted(self, text: &str) -> Self {
        let failed = self.failed(text);
        Self { header: EntryHeader { flags: FLAG_OMITTED, ..failed.header }, ..failed }
    }
}

/// The result of a complete scan, from which an [`Origin`](super::Origin) can start without scanning again.
#[derive(Debug)]
pub struct SavedListing {
    /// An unnamed file with the runs of a [`Listing`].
    pub(super) file: File,
    pub(super) totals: Totals,
}

impl SavedListing {
    pub(super) fn copy_to(&mut self, listing: &mut File) -> io::Result<()> {
        self.file.rewind()?;
        io::copy(&mut self.file, listing).map(drop)
    }
}

/// Reads a listing: runs of entries, each with a `u32` length before it, and then a length of `u32::MAX`.
#[derive(Debug)]
pub(super) struct Listing {
    file: BufReader<File>,
    entries: Vec<u8>,
    at: usize,
}

impl Listing {
    /// The bytes that end a listing.
    pub(super) const END: [u8; 4] = u32::MAX.to_le_bytes();

    /// Appends a run of encoded entries to a listing's file.
    pub(super) fn append(file: &mut File, entries: &[u8]) -> io::Result<()> {
        file.write_all(&[&(entries.len() as u32).to_le_bytes(), entries].concat())
    }

    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        Ok(Self { file: BufReader::new(File::open(path).map_err(Error::state)?), entries: Vec::new(), at: 0 })
    }

    /// Returns the next entry. It must not be called again after it has returned `None`.
    pub(super) fn next_entry(&mut self) -> Result<Option<Listed>, Error> {
        let damaged = || {
            let text = "the order's file list in the state directory is damaged; cancel the order and place it again";
            Error::new(ErrorCode::Io, text)
        };
        while self.at == self.entries.len() {
            let mut length = [0; 4];
            self.file.read_exact(&mut length).map_err(|_| damaged())?;
            if length == Self::END {
                return Ok(None);
            }
            self.entries.resize((u32::from_le_bytes(length) as usize).min(PACK_BYTES), 0);
            self.file.read_exact(&mut self.entries).map_err(|_| damaged())?;
            self.at = 0;
        }
        let mut reader = Reader::new(&self.entries[self.at..]);
        let entry = Entry::read(&mut reader).map_err(|_| damaged())?;
        self.at = self.entries.len() - reader.remaining();
        Ok(Some(Listed::of(&entry)))
    }
}

const DIRECTORY_MEMORY_MAX: u32 = 16 << 20;
