//! The objects that a job has committed. The sender may propose one as the baseline of a later object.
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use nix::sys::stat::fstat;

use crate::destination::dir_cache::MkdirPolicy;
use crate::paths::regular::open_regular;
use crate::paths::temp_name::split;
use crate::receive::receiver::Receiver;
use crate::source::source_file::FileStamp;

/// The paths and stamps of the latest objects, by number.
#[derive(Debug, Default)]
pub(super) struct Originals {
    files: BTreeMap<u64, (Vec<u8>, FileStamp)>,
    memory_bytes: usize,
}

impl Receiver {
    /// Remembers an object that has just been committed.
    pub fn note_original(&mut self, object: u64, path: &[u8], file: &OwnedFd) {
        let Some(Ok(stat)) = self.options.baselines.then(|| fstat(file)) else { return };
        let Originals { files, memory_bytes } = &mut self.reuse.originals;
        files.insert(object, (path.to_vec(), FileStamp::of(&stat)));
        *memory_bytes += FILE_BYTES + path.len();
        while *memory_bytes > MEMORY_MAX
            && let Some((_, (oldest, _))) = files.pop_first()
        {
            *memory_bytes -= FILE_BYTES + oldest.len();
        }
    }

    /// Opens such an object if it is unmodified, and returns it with its stamp.
    pub fn open_original(&mut self, object: u64) -> Option<(OwnedFd, FileStamp)> {
        let (path, stamp) = self.reuse.originals.files.get(&object)?;
        let (parent, leaf) = split(path);
        let parent = self.directories.open(self.destination.opened()?, parent, MkdirPolicy::Refuse).ok()?;
        let delayed = self.waiting.name_of(path).ok()?;
        let (file, stat) = open_regular(&*parent, delayed.as_deref().unwrap_or(leaf))?;
        let now = FileStamp::of(&stat);
        // A rename after the commit has changed the ctime, which matters only if the peer must not learn of other content.
        let ctime =
            if self.options.keeps_order && !self.options.write_only { now.ctime } else { stamp.ctime };
        (now == FileStamp { ctime, ..*stamp }).then_some((file, now))
    }
}

const MEMORY_MAX: usize = 16 << 20;
/// The memory per object, besides its path.
const FILE_BYTES: usize = 160;
