//! Anonymous memory for buffers, backed by reserved hugepages if available and by transparent hugepages otherwise.
//!
//! A mapping exposes only its address, never a slice.
#![expect(unsafe_code, reason = "mmap, madvise and munmap")]

use std::ffi::c_void;
use std::num::NonZeroUsize;
use std::ptr::NonNull;

use nix::errno::Errno;
use nix::sys::mman::{MapFlags, MmapAdvise, ProtFlags, madvise, mmap_anonymous, munmap};

use super::Preference;

/// Zeroed private memory, aligned to a hugepage.
pub(crate) struct Mapping {
    base: NonNull<c_void>,
    mapped_bytes: usize,
    start: NonNull<u8>,
    length: usize,
    pages: Pages,
    leaked: bool,
}

/// The kind of pages that back a mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pages {
    /// Reserved hugepages (hugetlbfs): in use, or why not.
    pub(crate) reserved: Result<(), Refusal>,
    /// Transparent hugepages: advised, or why not.
    pub(crate) transparent: Result<(), Refusal>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotWanted,
    NotNeeded,
    Kernel(Errno),
}

impl Refusal {
    /// Explains to the operator why reserved hugepages are not used.
    pub(crate) fn explain_reserved(self) -> String {
        match self {
            Refusal::NotWanted => "disabled in the configuration".to_owned(),
            Refusal::NotNeeded => "not needed".to_owned(),
            Refusal::Kernel(Errno::ENOMEM) => {
                "too few of 2 MiB are free: `dwcp tune` reserves them".to_owned()
            }
            Refusal::Kernel(errno) => errno.desc().to_owned(),
        }
    }

    /// Explains to the operator why transparent hugepages are not used.
    pub(crate) fn explain_transparent(self) -> String {
        match self {
            Refusal::NotWanted => "disabled in the configuration".to_owned(),
            Refusal::NotNeeded => "reserved hugepages are in use".to_owned(),
            Refusal::Kernel(Errno::EINVAL) => "the kernel is built without them".to_owned(),
            Refusal::Kernel(errno) => errno.desc().to_owned(),
        }
    }
}

impl Mapping {
    /// Maps and prefaults at least `length` bytes, which must not be zero.
    pub(crate) fn anonymous(length: usize, hugepages: Preference) -> Result<Mapping, Errno> {
        Self::partly_ready(length, length, hugepages)
    }

    /// Maps at least `length` bytes, which must not be zero. The first `ready` bytes are prefaulted; the rest fault in
    /// on first use.
    pub(crate) fn partly_ready(length: usize, ready: usize, hugepages: Preference) -> Result<Mapping, Errno> {
        let length = length.max(1);
        let reserved = match hugepages {
            Preference::Wanted => map_reserved(length),
            Preference::Never => Err(Refusal::NotWanted),
        };
        let mapping = match reserved {
            Ok(mapping) => mapping,
            Err(refusal) => map_plain(length, refusal, hugepages)?,
        };
        mapping.prepare(ready);
        Ok(mapping)
    }

    pub(crate) fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }

    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn pages(&self) -> Pages {
        self.pages
    }

    /// Prevents the memory from ever being unmapped.
    pub(crate) fn leak(&mut self) {
        self.leaked = true;
    }

    /// Excludes the pages from forked children, because a copy-on-write fault would move them while the kernel uses
    /// them. Prefaults the first `ready` bytes on the thread and NUMA node that will use them. Failure of either is
    /// tolerated.
    fn prepare(&self, ready: usize) {
        let start = self.start.cast();
        // SAFETY: the range is the mapping's own; the advice only affects children that fork.
        let kept = unsafe { madvise(start, self.length, MmapAdvise::MADV_DONTFORK) };
        let ready = ready.min(self.length);
        // SAFETY: the range is the mapping's own; populating keeps its content.
        let populated = unsafe { madvise(start, ready, MmapAdvise::MADV_POPULATE_WRITE) };
        tracing::debug!(bytes = self.length, ready, ?kept, ?populated, pages = ?self.pages, "buffer memory mapped");
    }
}

// SAFETY: the memory belongs to no thread.
unsafe impl Send for Mapping {}
// SAFETY: a shared reference reveals only the address.
unsafe impl Sync for Mapping {}

impl Drop for Mapping {
    fn drop(&mut self) {
        if self.leaked {
            return;
        }
        // SAFETY: `base` and `mapped_bytes` are what mmap returned; no slice outlives the pool that owns this mapping.
        // If another thread or the kernel may still use it, the pool or the proactor leaks it.
        let unmapped = unsafe { munmap(self.base, self.mapped_bytes) };
        debug_assert_eq!(unmapped, Ok(()));
    }
}

fn map_reserved(length: usize) -> Result<Mapping, Refusal> {
    let length = length.next_multiple_of(HUGEPAGE_BYTES);
    let base = map(length, MapFlags::MAP_HUGETLB | MapFlags::MAP_HUGE_2MB).map_err(Refusal::Kernel)?;
    let pages = Pages { reserved: Ok(()), transparent: Err(Refusal::NotNeeded) };
    Ok(Mapping { base, mapped_bytes: length, start: base.cast(), length, pages, leaked: false })
}

/// Maps one extra hugepage, so that the start can be aligned for transparent hugepages.
fn map_plain(length: usize, refusal: Refusal, hugepages: Preference) -> Result<Mapping, Errno> {
    let length = length.next_multiple_of(super::PAGE_BYTES);
    let mapped_bytes = length + HUGEPAGE_BYTES;
    let base = map(mapped_bytes, MapFlags::empty())?;
    let padding = base.cast::<u8>().align_offset(HUGEPAGE_BYTES);
    // SAFETY: `padding` is less than one hugepage, and the mapping is one hugepage longer than `length`.
    let start = unsafe { base.cast::<u8>().add(padding) };
    let transparent = match hugepages {
        Preference::Never => Err(Refusal::NotWanted),
        Preference::Wanted => {
            // SAFETY: the range is the mapping's own; the advice does not change its content.
            let advised = unsafe { madvise(start.cast(), length, MmapAdvise::MADV_HUGEPAGE) };
            advised.map_err(Refusal::Kernel)
        }
    };
    let pages = Pages { reserved: Err(refusal), transparent };
    Ok(Mapping { base, mapped_bytes, start, length, pages, leaked: false })
}

fn map(length: usize, extra: MapFlags) -> Result<NonNull<c_void>, Errno> {
    let length = NonZeroUsize::new(length).ok_or(Errno::EINVAL)?;
    let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
    let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_ANONYMOUS | extra;
    // SAFETY: a new anonymous mapping at an address of the kernel's choice touches no existing memory.
    unsafe { mmap_anonymous(None, length, protection, flags) }
}

/// The size of the hugepages that buffers use. A host's default size may be 512 MiB or 1 GiB, of which a worker would
/// waste most.
pub const HUGEPAGE_BYTES: usize = 2 << 20;
