//! The history that has not been written to the store yet.
use super::{Allocation, Sampler};

/// The current performance sample and the latest allocations.
#[derive(Default)]
pub(crate) struct PendingHistory {
    pub(crate) sampler: Sampler,
    allocations: Option<Vec<Allocation>>,
}

impl PendingHistory {
    /// Records the allocations of the runtime configuration that was just sent.
    pub(crate) fn set_allocations(&mut self, allocations: Vec<Allocation>) {
        self.allocations = Some(allocations);
    }

    /// Takes the allocations to write.
    pub(crate) fn take_allocations(&mut self) -> Option<Vec<Allocation>> {
        self.allocations.take()
    }

    /// Queues allocations again after a failed write, unless newer ones are pending.
    pub(crate) fn retry_allocations(&mut self, allocations: Vec<Allocation>) {
        self.allocations.get_or_insert(allocations);
    }
}
