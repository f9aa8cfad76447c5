//! Passes the listing from the scan before an order's submission to the source's part, which starts a moment later and
//! would otherwise scan the tree again.
//!
//! Only the scan that has started last may leave a listing. A part thus never gets one that is older than the scan of its
//! own order, and lists every file that existed when the order was submitted.
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::wire::TreeOptions;
use dwcp_order_storage::{Error, Estimate, SavedListing, Tree, Unreadable, estimate};
use dwcp_sys::roots::{MountTable, Pin};

use super::locations::Location;
use super::pool::Pool;
use crate::jobs::pins::source_root;

/// The lock is never held during I/O.
#[derive(Default)]
pub(super) struct RecentScan(Mutex<Slot>);

#[derive(Default)]
struct Slot {
    /// The number of scans that have started.
    generation: u64,
    finished: Option<Finished>,
}

struct Finished {
    location: Location,
    options: TreeOptions,
    filters: Vec<u8>,
    /// The source's directory and mounts before the scan.
    pin: Pin,
    listing: SavedListing,
    expires_at: Instant,
}

impl RecentScan {
    /// Scans the tree at `location`, and keeps its listing in an unnamed file in `directory`.
    pub(super) fn scan(
        &self,
        location: &Location,
        tree: &Tree,
        unreadable: Unreadable,
        directory: &Path,
        stop: &AtomicBool,
    ) -> Result<Estimate, Error> {
        let generation = self.start_generation();
        let pin = MountTable::read().ok().and_then(|table| Pin::take(&source_root(0, &tree.source), &table));
        // A receiver deletes whatever the listing lacks, so such an order scans after its pin is durable.
        let pin = if tree.options.has(TreeOptions::DELETE) { None } else { pin };
        let (found, listing) = estimate(tree, unreadable, pin.is_some().then_some(directory), stop)?;
        let mut slot = self.lock();
        if slot.generation == generation {
            slot.finished = listing.zip(pin).map(|(listing, pin)| Finished {
                location: location.clone(),
                options: tree.options,
                filters: tree.filters.clone(),
                pin,
                listing,
                expires_at: Instant::now() + LIFETIME,
            });
        }
        Ok(found)
    }

    /// Takes the listing if it was made with the same rights and options, and from the file systems that `pin` records.
    pub(super) fn take(&self, location: &Location, tree: &Tree, pin: &Pin) -> Option<SavedListing> {
        let finished = self.lock().finished.take_if(|finished| {
            finished.location.is_same(location)
                && finished.options == tree.options
                && finished.filters == tree.filters
                && finished.pin == *pin
        });
        finished.map(|finished| finished.listing)
    }

    /// Deletes a listing that no part has taken in time. Does not block.
    pub(super) fn expire(&self, now: Instant) {
        let expired = self.lock().finished.take_if(|finished| now >= finished.expires_at);
        if expired.is_some() {
            Pool::new(1).submit(move || drop(expired));
        }
    }

    fn start_generation(&self) -> u64 {
        let mut slot = self.lock();
        slot.generation += 1;
        let generation = slot.generation;
        let outdated = slot.finished.take();
        drop(slot);
        drop(outdated);
        generation
    }

    fn lock(&self) -> MutexGuard<'_, Slot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The author waits at most this long for the cluster to record an order.
const LIFETIME: Duration = Duration::from_secs(5);
