//! Turns the listing into manifest segments: packs small files together, and splits large ones.
use std::sync::Arc;

use dwcp_abi::wire::manifest::{OLD_FILE_SHIFT, PIECE_FILES_MAX};
use dwcp_baselines::orders::{History, Record};
use dwcp_compression::Copied;

use super::builder::{Builder, End, NewPiece, Payload};
use super::file_reader::{FileReader, Opened, SmallFile};
use super::large_file::LargeFile;
use super::read_ahead::ReadAhead;
use super::scan::{Listed, Listing};
use super::stage::Stage;
use crate::error::Error;
use crate::manifest::Manifest;

/// The state between two segments.
pub(super) struct Hasher {
    entries: ReadAhead,
    reader: Arc<FileReader>,
    /// This order's history, unless it cannot be written, and the files of the current segment for it.
    history: Stage<Option<History>>,
    records: Vec<Record>,
    /// The file that the last piece belongs to, if it has more pieces.
    large: Option<Box<LargeFile>>,
    pack: Pack,
}

/// The small files of the next piece.
#[derive(Default)]
struct Pack {
    files: u16,
    contents: Vec<Vec<u8>>,
    bytes: usize,
    /// The ranges that the previous version has.
    copied: Vec<Copied>,
}

impl Hasher {
    /// Continues at the end of the manifest.
    pub(super) fn new(
        manifest: &Manifest,
        mut listing: Listing,
        reader: FileReader,
        history: Option<History>,
    ) -> Result<Self, Error> {
        let tail = manifest.tail();
        // Each listed entry becomes exactly one entry of the manifest.
        for _ in 0..tail.position.entries + u64::from(tail.position.offset != 0) {
            listing.next_entry()?;
        }
        let last = (tail.position.offset != 0).then(|| manifest.segment(tail.segments - 1)).transpose()?;
        let large = last.as_ref().and_then(|last| {
            let listed = Listed::of(&last.unfinished()?);
            Some(Box::new(LargeFile::resume(listed, tail.position.offset, last.header.changed_ns, &reader)))
        });
        let reader = Arc::new(reader);
        let entries = ReadAhead::new(listing, Arc::clone(&reader));
        Ok(Self {
            entries,
            reader,
            history: Stage::Idle(history),
            records: Vec::new(),
            large,
            pack: Pack::default(),
        })
    }

    /// Fills one segment. The history is complete when the last one is.
    pub(super) fn fill(&mut self, builder: &mut Builder<'_>) -> Result<End, Error> {
        builder.is_next_version =
            self.reader.versions.as_ref().is_some_and(|versions| versions.previous.is_some());
        if let Some(large) = &self.large {
            builder.push_entry(&large.listed.entry(), [0; 16]);
        }
        let mut is_listed = true;
        while is_listed {
            if let Some(large) = self.large.take() {
                self.add_piece(large, builder);
            } else if let Some(opened) = self.entries.next_entry()? {
                self.add(opened, builder);
            } else {
                is_listed = false;
            }
            if builder.is_full() {
                break;
            }
        }
        self.close_pack(builder);
        let history = self.write_history();
        builder.hash_waiting();
        self.history = if is_listed { history } else { Stage::Idle(history.finish()) };
        Ok(match &self.large {
            Some(large) => End::InsideFile { changed_ns: large.changed_ns },
            None if is_listed => End::BetweenFiles,
            None => End::Last,
        })
    }

    fn add(&mut self, opened: Opened, builder: &mut Builder<'_>) {
        match opened {
            Opened::Bare(listed) => builder.push_entry(&listed.entry(), [0; 16]),
            Opened::Small(small) => self.add_small(*small, builder),
            Opened::Large(large) => {
                if large.has_previous {
                    builder.end_pacing();
                }
                self.close_pack(builder);
                builder.push_entry(&large.listed.entry(), [0; 16]);
                self.add_piece(large, builder);
            }
        }
    }

    fn add_piece(&mut self, mut large: Box<LargeFile>, builder: &mut Builder<'_>) {
        builder.push_piece(large.next_piece(&self.reader, builder.next_number()));
        if large.has_pieces() {
            self.large = Some(large);
        } else {
            self.records.extend(large.record);
        }
    }

    fn add_small(&mut self, file: SmallFile, builder: &mut Builder<'_>) {
        let SmallFile { listed, bytes, content, shared, record } = file;
        if self.pack.files == PIECE_FILES_MAX
            || self.pack.bytes + bytes.len() > builder.head.piece_bytes as usize
        {
            self.close_pack(builder);
        }
        let pack = &mut self.pack;
        if let Some(shared) = shared {
            builder.end_pacing();
            let at = pack.bytes as u64;
            shared.add_to(&mut pack.copied, pack.files, at..at + bytes.len() as u64);
        }
        self.records.extend(record);
        builder.push_entry(&listed.entry(), content.0);
        pack.bytes += bytes.len();
        pack.contents.push(bytes);
        pack.files += 1;
    }

    fn close_pack(&mut self, builder: &mut Builder<'_>) {
        let Pack { files, contents, mut copied, .. } = std::mem::take(&mut self.pack);
        if files == 1 {
            // The baseline of a piece with one file is simply that file.
            copied.iter_mut().for_each(|copy| copy.base %= 1 << OLD_FILE_SHIFT);
        }
        if files > 0 {
            let payload = Payload::Files(contents);
            builder.push_piece(NewPiece {
                files,
                payload,
                copied,
                has_small_files: true,
                ..NewPiece::default()
            });
        }
    }

    fn write_history(&mut self) -> Stage<Option<History>> {
        let records = std::mem::take(&mut self.records);
        std::mem::replace(&mut self.history, Stage::Idle(None)).update(&self.reader.window, move |history| {
            if let Some(Err(error)) = history.as_mut().map(|history| history.insert(&records)) {
                tracing::warn!(%error, "cannot record an order's files; its next version may send more data");
                *history = None;
            }
        })
    }
}
