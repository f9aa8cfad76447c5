//! The objects that a job has committed. The sender may propose one as the baseline of a later object.
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::os::fd::OwnedFd;

use nix::sys::stat::fstat;

use crate::destination::dir_cache::MkdirPolicy;
use crate::paths::regular::open_regular;
use crate::paths::temp_name::split;
use crate::receive::context::Context;
use crate::receive::write::writer::Writer;
use crate::storage::stamp::FileStamp;

/// The paths and stamps of the latest objects, by number.
#[derive(Debug, Default)]
pub(super) struct Originals {
    files: BTreeMap<u64, (Vec<u8>, FileStamp)>,
    memory_bytes: usize,
}

impl Writer {
    pub(crate) fn note_original(&mut self, cx: &Context, object: u64, path: &[u8], file: &OwnedFd) {
        let Some(Ok(stat)) = cx.plan.reuse.baselines.then(|| fstat(file)) else { return };
        let Originals { files, memory_bytes } = &mut self.reuse.originals;
        files.insert(object, (path.to_vec(), FileStamp::of(&stat)));
        *memory_bytes += FILE_BYTES + path.len();
        while *memory_bytes > MEMORY_MAX
            && let Some((_, (oldest, _))) = files.pop_first()
        {
            *memory_bytes -= FILE_BYTES + oldest.len();
        }
    }

    pub(crate) fn open_original(&self, cx: &mut Context, object: u64) -> Option<(OwnedFd, FileStamp)> {
        let (path, stamp) = self.reuse.originals.files.get(&object)?;
        let (parent, leaf) = split(path);
        let parent =
            cx.tree.directories.open(cx.tree.destination.opened()?, parent, MkdirPolicy::Refuse).ok()?;
        let delayed = self.placer.waiting.name_of(path).ok()?;
        let (file, stat) = open_regular(&*parent, delayed.as_deref().unwrap_or(leaf))?;
        let now = FileStamp::of(&stat);
        // A rename after the commit has changed the ctime, which matters only if the peer must not learn of other content.
        let ctime =
            if cx.plan.naming.in_order && !cx.plan.hides_destination { now.ctime } else { stamp.ctime };
        (now == FileStamp { ctime, ..*stamp }).then_some((file, now))
    }
}

const MEMORY_MAX: usize = 16 << 20;
/// The memory per object, besides its path.
const FILE_BYTES: usize = 160;
