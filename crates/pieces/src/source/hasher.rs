//! Turns the listing into manifest segments: reads each file once, packs small files together, and splits large ones.
use std::fs::File;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::manifest::{OLD_FILE_SHIFT, PIECE_FILES_MAX};
use dwcp_abi::wire::{EntryHeader, EntryKind, FLAG_ONLY_ENTRY};
use dwcp_engine::FinalCheck;
use dwcp_fstree::{DigestKind, Escaped, FileStamp, OpenedVersion, TreeReader, refusal};
use dwcp_hde::{ContentId, Copied, id_of_digest};
use nix::errno::Errno;

use super::builder::{Builder, End, NewPiece};
use super::delta::{Version, Versions, encode_copies};
use super::large_file::LargeFile;
use super::scan::{Listed, Listing};
use crate::content::fill;
use crate::error::Error;
use crate::manifest::{Head, Manifest};

/// The state between two segments.
pub(super) struct Hasher {
    listing: Listing,
    reader: TreeReader,
    versions: Option<Versions>,
    /// The file that the last piece belongs to, if it has more pieces.
    large: Option<LargeFile>,
    pack: Pack,
}

/// The small files of the next piece.
#[derive(Default)]
struct Pack {
    files: u16,
    content: Vec<u8>,
    /// The ranges that the previous version has.
    copied: Vec<Copied>,
}

impl Hasher {
    /// Continues at the end of the manifest.
    pub(super) fn new(
        manifest: &Manifest,
        mut listing: Listing,
        mut reader: TreeReader,
        versions: Option<Versions>,
    ) -> Result<Self, Error> {
        let tail = manifest.tail();
        // Each listed entry becomes exactly one entry of the manifest.
        for _ in 0..tail.position.entries + u64::from(tail.position.offset != 0) {
            listing.next_entry()?;
        }
        let last = (tail.position.offset != 0).then(|| manifest.segment(tail.segments - 1)).transpose()?;
        let large = last.as_ref().and_then(|last| {
            let listed = Listed::of(&last.unfinished()?);
            let file = reader.open(&listed.name, 0).ok();
            Some(LargeFile::resume(listed, file, tail.position.offset, last.header.changed_ns))
        });
        Ok(Self { listing, reader, versions, large, pack: Pack::default() })
    }

    /// Fills one segment.
    pub(super) fn fill(&mut self, builder: &mut Builder<'_>) -> Result<End, Error> {
        if let Some(large) = &self.large {
            builder.push_entry(&large.listed.entry(), [0; 16]);
        }
        let mut is_listed = true;
        while is_listed {
            if let Some(large) = self.large.take() {
                self.large = large.push_piece(builder, self.versions.as_mut());
            } else if let Some(listed) = self.listing.next_entry()? {
                self.add(listed, builder);
            } else {
                is_listed = false;
            }
            if builder.is_full() {
                break;
            }
        }
        self.close_pack(builder);
        Ok(match &self.large {
            Some(large) => End::InsideFile { changed_ns: large.changed_ns() },
            None if is_listed => End::BetweenFiles,
            None => End::Last,
        })
    }

    fn add(&mut self, mut listed: Listed, builder: &mut Builder<'_>) {
        if listed.header.kind != EntryKind::Object {
            return builder.push_entry(&listed.entry(), [0; 16]);
        }
        let opened = self.reader.open(&listed.name, 0).and_then(|file| Ok((stamp_of(&file)?, file)));
        let (stamp, file) = match opened {
            Ok(opened) => opened,
            Err(errno) => return builder.push_entry(&unreadable(listed, errno).entry(), [0; 16]),
        };
        // The file may have changed since the scan. Equal object numbers compress better; receivers assign their own.
        let (size, mtime_s, mtime_ns) = (stamp.size.unsigned_abs(), stamp.mtime.0, stamp.mtime.1 as u32);
        listed.header = EntryHeader { size, mtime_s, mtime_ns, object: 1, ..listed.header };
        if size == 0 {
            builder.push_entry(&listed.entry(), [0; 16]);
        } else if is_packed(size, builder.head) {
            self.add_small(listed, file, stamp, builder);
        } else {
            self.close_pack(builder);
            builder.push_entry(&listed.entry(), [0; 16]);
            let large = LargeFile::new(listed, file, stamp, self.versions.as_ref());
            self.large = large.push_piece(builder, self.versions.as_mut());
        }
    }

    fn add_small(&mut self, listed: Listed, file: OwnedFd, stamp: FileStamp, builder: &mut Builder<'_>) {
        let (bytes, content) = match read_consistently(file, stamp) {
            Ok(Some(read)) => read,
            Ok(None) => {
                let text = format!("{}: {CHANGED}", Escaped(&listed.name));
                return builder.push_entry(&listed.failed(&text).entry(), [0; 16]);
            }
            Err(errno) => return builder.push_entry(&unreadable(listed, errno).entry(), [0; 16]),
        };
        if self.pack.files == PIECE_FILES_MAX
            || self.pack.content.len() + bytes.len() > builder.head.piece_bytes as usize
        {
            self.close_pack(builder);
        }
        let pack = &mut self.pack;
        if let Some(versions) = &mut self.versions {
            let version = Version { name: &listed.name, stamp, content };
            versions.add_packed(
                &version,
                &bytes,
                pack.files.into(),
                pack.content.len() as u64,
                &mut pack.copied,
            );
        }
        builder.push_entry(&listed.entry(), content.0);
        pack.content.reserve_exact(builder.head.piece_bytes as usize - pack.content.len());
        pack.content.extend_from_slice(&bytes);
        pack.files += 1;
    }

    fn close_pack(&mut self, builder: &mut Builder<'_>) {
        let Pack { files, content, mut copied } = std::mem::take(&mut self.pack);
        if files == 1 {
            // The baseline of a piece with one file is simply that file.
            copied.iter_mut().for_each(|copy| copy.base %= 1 << OLD_FILE_SHIFT);
        }
        if files > 0 {
            builder.push_piece(&NewPiece { files, offset: 0, content: &content }, || {
                encode_copies(0, &content, &copied)
            });
            builder.cache_last_piece(content);
        }
    }
}

/// Whether a file shares its piece with others. Files that the baseline store accepts have their own pieces, unless the
/// order is so large that this would give too many pieces.
fn is_packed(size: u64, head: &Head) -> bool {
    size <= u64::from(head.piece_bytes / 2) && (size < 256 << 10 || head.bytes > 64 << 30)
}

fn stamp_of(file: &OwnedFd) -> Result<FileStamp, Errno> {
    FileStamp::of_file(file).map_err(errno_of)
}

/// Reads a small file and returns it with its content ID, or `None` if it changed meanwhile.
fn read_consistently(file: OwnedFd, stamp: FileStamp) -> Result<Option<(Vec<u8>, ContentId)>, Errno> {
    let size = stamp.size as usize;
    // As in a transfer, a tiny file is read twice, which costs less than testing for writers with a lease.
    let version = (size > READ_TWICE_BYTES_MAX).then(|| OpenedVersion::new(&file, stamp));
    let file = File::from(file);
    let read = || {
        let mut bytes = vec![0; size];
        fill(&file, &mut bytes, 0).map(|is_complete| is_complete.then_some(bytes)).map_err(errno_of)
    };
    let Some(bytes) = read()? else { return Ok(None) };
    let is_confirmed = version.is_none() && read()?.as_ref() == Some(&bytes);
    let file = OwnedFd::from(file);
    let digest = *blake3::hash(&bytes).as_bytes();
    let is_unchanged =
        |version: OpenedVersion| version.check(&file, DigestKind::Blake3, digest) == FinalCheck::Unchanged;
    let is_consistent = match version {
        Some(version) => is_unchanged(version),
        // New timestamps need the full check, because a file that has only grown is still consistent.
        None => is_confirmed && (stamp_of(&file)? == stamp || is_unchanged(OpenedVersion::new(&file, stamp))),
    };
    Ok(is_consistent.then_some((bytes, id_of_digest(&digest))))
}

fn errno_of(error: std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// The entry for a file that cannot be read. As in a transfer, a file that vanished from a tree is not a failure.
fn unreadable(listed: Listed, errno: Errno) -> Listed {
    let name = Escaped(&listed.name).to_string();
    match errno {
        Errno::ENOENT if listed.header.flags & FLAG_ONLY_ENTRY == 0 => {
            listed.omitted(&format!("{name}: removed since the scan"))
        }
        Errno::ENXIO => {
            listed.failed(&format!("{name}: is not a regular file; an order cannot send a device's content"))
        }
        _ => {
            let (_, text) = refusal(errno, "read it", &listed.name);
            listed.failed(&text)
        }
    }
}

const CHANGED: &str = "changed while it was read; place the order again when nothing writes to it";
const READ_TWICE_BYTES_MAX: usize = 16 << 10;
