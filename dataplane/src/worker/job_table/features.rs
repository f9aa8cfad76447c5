//! The optional features that a job needs at its peer, and the refusal for each.
use dwcp_abi::wire::hello::{FEATURE_LONG_LISTS, FEATURE_PROOFS, FEATURE_SNAPSHOTS};
use dwcp_abi::wire::{SyncFlag, SyncOptions};
use dwcp_outcome::CauseKind;

use crate::jobs::Refusal;

/// The feature bits that a job with these options needs.
pub(super) fn needed(sync: &SyncOptions<'_>) -> u64 {
    let mut features = 0;
    if sync.flags.has(SyncFlag::LongList) {
        features |= FEATURE_LONG_LISTS;
    }
    if sync.flags.has(SyncFlag::Proof) {
        features |= FEATURE_PROOFS;
    }
    if sync.has_snapshot_records() {
        features |= FEATURE_SNAPSHOTS;
    }
    features
}

/// The refusal for the first `needed` feature that the peer lacks.
pub(super) fn refusal(needed: u64, lacks: impl Fn(u64) -> bool) -> Option<Refusal> {
    let (_, text) = REFUSALS.iter().find(|(feature, _)| needed & feature != 0 && lacks(*feature))?;
    Some(Refusal::new(CauseKind::NeedsUpgrade, *text))
}

const REFUSALS: [(u64, &str); 3] = [
    (
        FEATURE_PROOFS,
        "the peer's version of DWCP cannot sign a proof of delivery, so nothing was transferred: upgrade the peer",
    ),
    (
        FEATURE_SNAPSHOTS,
        "the peer's version of DWCP has neither --retain nor schedules, so nothing was transferred: upgrade the peer",
    ),
    (
        FEATURE_LONG_LISTS,
        "the peer's version of DWCP takes at most 1,000,000 listed paths, of 32 MiB together, so nothing was transferred: \
         upgrade the peer, or split the list of --files-from over several transfers",
    ),
];
