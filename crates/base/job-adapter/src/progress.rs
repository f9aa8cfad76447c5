//! A job's progress over all its attempts. The dataplane counts each attempt from zero.
use dwcp_abi::ipc;
use dwcp_api::Counts;

/// Updates a job's `counts` from the counters of its current attempt. Transferred bytes are added to those in `before`,
/// the counts at the start of that attempt. A new attempt first has to learn what the receiver already has, so the
/// earlier progress stays visible until this attempt reports its own. Returns whether `counts` now shows this attempt.
pub fn accumulate(counts: &mut Counts, before: &Counts, counted: &ipc::Counts) -> bool {
    let has_progress = counted.bytes_done > 0 || counted.entries_done > 0 || counted.failures > 0;
    let shows_attempt = has_progress || counts.bytes_done == 0;
    if shows_attempt {
        *counts = api_counts(counted);
    }
    let moved = counted.bytes_done.saturating_sub(counted.bytes_resumed);
    counts.bytes_moved = before.bytes_moved.saturating_add(moved);
    counts.bytes_wire = before.bytes_wire.saturating_add(counted.bytes_wire);
    counts.bytes_resent = before.bytes_resent.saturating_add(counted.bytes_resent);
    shows_attempt
}

/// A job's counts after a pass that only freed space. That pass has skipped every file, which is no progress.
#[must_use]
pub fn after_freeing(counts: &Counts, before: &Counts) -> Counts {
    Counts { bytes_wire: counts.bytes_wire, bytes_resent: counts.bytes_resent, ..*before }
}

/// The counts of one attempt as the API shows them. The caller sets `bytes_moved`.
pub fn api_counts(counts: &ipc::Counts) -> Counts {
    Counts {
        entries_done: counts.entries_done,
        entries_total: counts.entries_total,
        bytes_done: counts.bytes_done,
        bytes_total: counts.bytes_total,
        bytes_moved: 0,
        bytes_wire: counts.bytes_wire,
        bytes_resent: counts.bytes_resent,
        bytes_resumed: counts.bytes_resumed,
        failures: counts.failures,
    }
}
