//! The copies that a source keeps of its standing releases, so that they do not depend on the build directory. This file
//! decides which copies stay. Each copy is a directory that has its order's key as its name.
mod copy;
mod holder;

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use dwcp_abi::ipc::swarm::PARTS_MAX;
use dwcp_sys::fs::has_room;
use nix::sys::statvfs::statvfs;

pub(crate) use copy::ReleaseCopy;
pub use holder::CopyHolder;

use crate::lock;
use crate::manifest::remove_state;

/// A node's directory of release copies.
#[derive(Debug)]
pub struct ReleaseCopies {
    directory: PathBuf,
    /// It is never locked during I/O.
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// When control first declared its parts to this process.
    known_since: Option<Instant>,
    declared: BTreeSet<[u8; 16]>,
    /// The orders that were left out last, and when. The latest is first.
    ended: VecDeque<([u8; 16], Instant)>,
}

/// A copy that may be evicted.
struct Unused {
    order: [u8; 16],
    bytes: u64,
    used_at: SystemTime,
}

impl ReleaseCopies {
    /// Describes the directory, without touching the disk.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, usage: Mutex::default() }
    }

    /// Sets the orders whose copies the declared parts use, including parked parts. This call performs no I/O.
    pub fn set_declared(&self, orders: BTreeSet<[u8; 16]>, now: Instant) {
        let usage = &mut *lock(&self.usage);
        usage.known_since.get_or_insert(now);
        usage.ended.retain(|(order, _)| !orders.contains(order));
        for order in usage.declared.difference(&orders) {
            usage.ended.push_front((*order, now));
        }
        usage.ended.truncate(PARTS_MAX);
        usage.declared = orders;
    }

    /// Removes the least recently used copies that exceed the limits or occupy the reserve. Call it about once a minute.
    pub fn evict(&self, now: Instant) {
        self.record_last_uses(now);
        let mut count = 0;
        let mut bytes = 0;
        for copy in self.unused(now) {
            if count < UNUSED_MAX && bytes + copy.bytes <= UNUSED_BYTES_MAX {
                count += 1;
                bytes += copy.bytes;
            } else {
                self.remove(&copy, now);
            }
        }
        self.make_room(0, now);
    }

    /// Returns whether there is space for `bytes` beside the reserve. It evicts unused copies for that.
    pub(crate) fn make_room(&self, bytes: u64, now: Instant) -> bool {
        let mut unused = self.unused(now);
        let unused_bytes = unused.iter().map(|copy| copy.bytes).sum();
        // A release that cannot fit in any case must not displace the others.
        if bytes > unused_bytes && !self.has_room(bytes - unused_bytes) {
            return false;
        }
        while !self.has_room(bytes) {
            let Some(oldest) = unused.pop() else { return false };
            self.remove(&oldest, now);
        }
        true
    }

    fn has_room(&self, bytes: u64) -> bool {
        statvfs(&self.directory).is_ok_and(|disk| has_room(&disk, bytes))
    }

    /// Stores the end of each use as the directory's mtime. A release that was stable for months then outlasts the
    /// candidates that were abandoned meanwhile.
    fn record_last_uses(&self, now: Instant) {
        let ended = {
            let mut usage = lock(&self.usage);
            let ended = usage.ended.clone();
            usage.ended.retain(|(_, at)| now < *at + GRACE_PERIOD);
            ended
        };
        for (order, at) in ended {
            let used_at = SystemTime::now() - at.elapsed();
            let stored = File::open(self.path(order)).and_then(|directory| directory.set_modified(used_at));
            if let Some(error) = stored.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                tracing::debug!(%error, "cannot record the last use of a release's copy");
            }
        }
    }

    /// The most recently used copy is first.
    fn unused(&self, now: Instant) -> Vec<Unused> {
        // The directory does not exist before the first copy.
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let copies = entries.filter_map(|entry| {
            let order = u128::from_str_radix(entry.file_name().to_str()?, 16).ok()?.to_be_bytes();
            let used_at = entry.metadata().ok()?.modified().ok()?;
            Some(Unused { order, bytes: copy::allocated_bytes(&entry.path()), used_at })
        });
        let mut unused: Vec<_> = copies.filter(|copy| !self.is_in_use(copy.order, now)).collect();
        unused.sort_by_key(|copy| Reverse(copy.used_at));
        unused
    }

    fn is_in_use(&self, order: [u8; 16], now: Instant) -> bool {
        let usage = lock(&self.usage);
        let is_recent = |at: Instant| now < at + GRACE_PERIOD;
        // After a restart, control may need a while to declare all of its parts.
        usage.known_since.is_none_or(is_recent)
            || usage.declared.contains(&order)
            || usage.ended.iter().any(|(ended, at)| *ended == order && is_recent(*at))
    }

    fn remove(&self, copy: &Unused, now: Instant) {
        // A rollback may have been declared while other copies were being removed.
        if !self.is_in_use(copy.order, now) {
            remove_state(&self.path(copy.order));
        }
    }

    fn path(&self, order: [u8; 16]) -> PathBuf {
        self.directory.join(format!("{:032x}", u128::from_be_bytes(order)))
    }
}

/// A copy counts as used for this long after its part has ended, because a rollback or the same order may follow.
const GRACE_PERIOD: Duration = Duration::from_secs(600);
const UNUSED_MAX: usize = 8;
const UNUSED_BYTES_MAX: u64 = 16 << 30;
