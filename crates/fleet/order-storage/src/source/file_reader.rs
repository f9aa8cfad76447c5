//! Opens and reads one listed file of an order. Many threads do this at the same time.
use std::sync::Arc;

use dwcp_abi::wire::{EntryHeader, EntryKind, FLAG_ONLY_ENTRY};
use dwcp_baselines::orders::Record;
use dwcp_compression::{ContentId, content_id};
use dwcp_fstree::{Escaped, FileStamp, SmallRead, TreeReader, Window, read_if_small, refusal};
use nix::errno::Errno;

use super::delta::{Shared, Version, Versions};
use super::large_file::LargeFile;
use super::scan::Listed;
use super::source_check::SourceCheck;
use crate::manifest::Head;

/// The settings and resources with which an order's files are read.
pub(super) struct FileReader {
    pub(super) tree: TreeReader,
    pub(super) window: Window,
    /// `None` disables deltas.
    pub(super) versions: Option<Versions>,
    pub(super) head: Arc<Head>,
    pub(super) source_check: Arc<SourceCheck>,
}

/// A listed entry whose file has been opened.
pub(super) enum Opened {
    /// The entry has no pieces.
    Bare(Listed),
    Small(Box<SmallFile>),
    Large(Box<LargeFile>),
}

/// A file that shares its piece with others.
pub(super) struct SmallFile {
    pub(super) listed: Listed,
    pub(super) bytes: Vec<u8>,
    pub(super) content: ContentId,
    pub(super) shared: Option<Shared>,
    pub(super) record: Option<Record>,
}

impl FileReader {
    /// Opens an entry's file with a clone of [`FileReader::tree`], and reads it if it is small.
    pub(super) fn open(&self, tree: &mut TreeReader, mut listed: Listed) -> Opened {
        if listed.header.kind != EntryKind::Object {
            return Opened::Bare(listed);
        }
        let (file, read) = match read_if_small(tree, &listed.name, self.packed_bytes_max()) {
            Ok(opened) => opened,
            Err(errno) => {
                self.source_check.run();
                return Opened::Bare(unreadable(listed, errno));
            }
        };
        let stamp = match read {
            SmallRead::Whole(_, stamp) => stamp,
            SmallRead::Large => file.stamp(),
            SmallRead::Changed => {
                let text = format!("{}: {CHANGED}", Escaped(&listed.name));
                return Opened::Bare(listed.failed(&text));
            }
        };
        // The file may have changed since the scan. Equal object numbers compress better; receivers assign their own.
        let size = stamp.size.unsigned_abs();
        listed.header = EntryHeader {
            size,
            mtime_s: stamp.mtime.0,
            mtime_ns: stamp.mtime.1 as u32,
            object: 1,
            ..listed.header
        };
        if size == 0 {
            Opened::Bare(listed)
        } else if let SmallRead::Whole(bytes, _) = read {
            self.hash_small(listed, bytes, stamp)
        } else {
            Opened::Large(Box::new(LargeFile::new(listed, file, self)))
        }
    }

    fn hash_small(&self, listed: Listed, bytes: Vec<u8>, stamp: FileStamp) -> Opened {
        let content = content_id(&bytes);
        let version = Version { name: &listed.name, stamp, content };
        let (shared, record) =
            self.versions.as_ref().map(|versions| versions.compare_packed(&version, &bytes)).unzip();
        let shared = shared.flatten();
        Opened::Small(Box::new(SmallFile { listed, bytes, content, shared, record }))
    }

    /// The size up to which a file shares its piece with others. Files that the baseline store accepts have their own
    /// pieces, unless the order is so large that this would give too many pieces.
    fn packed_bytes_max(&self) -> u64 {
        let half_piece = u64::from(self.head.piece_bytes / 2);
        if self.head.bytes > 64 << 30 { half_piece } else { half_piece.min((256 << 10) - 1) }
    }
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
            let text = refusal(errno, "read it", &listed.name).to_string();
            listed.failed(&text)
        }
    }
}

const CHANGED: &str = "changed while it was read; place the order again when nothing writes to it";
