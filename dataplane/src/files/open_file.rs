//! An entry of the file table: a source or a target, with what a worker must know about it without asking its storage.
//! Reads and writes block, so they run on a worker's I/O threads. The worker calls them itself only for files on tmpfs.
use std::sync::Arc;

use dwcp_sys::proactor::Errno;

use crate::files::holds::Hold;
use crate::tree::{ChunkPosition, Content, DigestKind, Medium, Target, WriteError};

/// A file whose chunks are read or written. Creating and dropping it can block.
pub(crate) struct OpenFile {
    role: Role,
    pub(crate) medium: Medium,
    /// It is a source on an object store, whose reads wait for each other.
    pub(crate) is_read_in_order: bool,
    /// `st_dev`: files of one file system stall together.
    pub(crate) device: u64,
    pub(crate) digest_kind: DigestKind,
    /// It is the last field, so that it outlasts all descriptors.
    _hold: Option<Hold>,
}

enum Role {
    Source(Arc<Content>),
    Target(Target),
}

impl OpenFile {
    pub(crate) fn of_source(content: Arc<Content>, digest_kind: DigestKind) -> Self {
        // Otherwise the first read would start tracking the pages, which takes a lock.
        content.keep_pages();
        Self {
            medium: content.medium(),
            is_read_in_order: content.is_on_object_store(),
            device: content.stamp().device,
            role: Role::Source(content),
            digest_kind,
            _hold: None,
        }
    }

    pub(crate) fn of_target(target: Target, digest_kind: DigestKind) -> Self {
        Self {
            medium: target.medium(),
            is_read_in_order: false,
            device: target.device(),
            role: Role::Target(target),
            digest_kind,
            _hold: None,
        }
    }

    /// Makes a job's result wait until this file is closed.
    pub(crate) fn held_by(self, hold: Hold) -> Self {
        Self { _hold: Some(hold), ..self }
    }

    pub(crate) const fn content(&self) -> Option<&Arc<Content>> {
        match &self.role {
            Role::Source(content) => Some(content),
            Role::Target(_) => None,
        }
    }

    pub(crate) const fn target(&self) -> Option<&Target> {
        match &self.role {
            Role::Source(_) => None,
            Role::Target(target) => Some(target),
        }
    }

    /// As [`Target::is_direct`].
    pub(crate) fn is_direct(&self) -> bool {
        self.target().is_some_and(Target::is_direct)
    }

    /// Reads a source until the buffer is full or the source ends.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> Result<u32, Errno> {
        let count = self.content().ok_or(Errno::EBADF)?.read_bulk(&mut [(offset, buffer)])?;
        Ok(count as u32)
    }

    /// As [`Target::write_chunks`].
    pub(crate) fn write<'a>(
        &self,
        chunks: impl Iterator<Item = (ChunkPosition, Option<&'a [u8]>)> + Clone,
    ) -> Result<(), WriteError> {
        self.target().ok_or(WriteError::System(Errno::EBADF))?.write_chunks(chunks)
    }
}
