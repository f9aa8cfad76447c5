//! Orders: requests to transfer data between members, held in the cluster's replicated records.
//!
//! The cluster authenticates the owner of each record but does not interpret its value, so every member validates the
//! records and derives each order's state with the same rules. docs/design/orders.md describes them.
mod change;
mod delivered;
mod encoding;
mod kind;
mod ledger;
mod participant;
mod progress;
mod record;
mod release;
mod release_plan;
mod report;
mod retention;
mod sequence;
mod standing;
mod swarm_key;
#[cfg(test)]
pub(crate) mod tests;
mod versions;
mod wave;

pub use change::{Change, SIGNATURE_DOMAIN, change_key};
pub use delivered::Delivered;
pub use kind::{DatasetTask, Kind, Merge, PlainCopy};
pub use ledger::{Ledger, Ledgers, Membership, RawRecord, Rejected, State, read_ledgers};
pub use participant::{Action, Observation, WAIT_MS_MAX, expired_receivers, next_action, skipped_receivers};
pub use progress::{END_DOMAIN, Phase, Progress, SignedEnd};
pub(crate) use record::is_digest;
pub use record::{
    Dataset, End, Intent, Invalid, Location, Loss, ORDERS, OnMiss, Options, Order, OrderId, Outcome,
    PARTICIPANTS_MAX, PARTS, PATH_BYTES_MAX, PartRecord, Priority, Purpose, Quoted, Role, Safeguards, Terms,
    part_key,
};
pub use release::{Readiness, readiness};
pub use release_plan::{AtomicCopy, ReleasePlan, Restored, Reverted, Rollback, Waves, Window};
pub use report::{Difference, Omission, Report, ReportedCause, last_lines};
pub use retention::{RUNNING_PER_AUTHOR_MAX, archivable};
pub use sequence::{Claim, Clearance, Footprint, Stage, clearance};
pub use standing::{Keep, Watched, replaced_by, replacement};
pub use versions::{base_path, normalized, retryable_receivers, settling_orders};
pub use wave::Wave;
