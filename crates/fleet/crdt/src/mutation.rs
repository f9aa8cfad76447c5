//! Deliberate bugs for mutation testing. The simulator must detect each one. Compiled only with the `mutations`
//! feature, which production builds do not enable.

/// One bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A removed write is accepted again from a peer that still has it.
    TakesAgain,
    /// Tombstones are never deleted.
    KeepsTombstones,
    /// Entries that the sender has dropped are kept.
    KeepsRemoved,
    /// A write replaces entries that its writer had not seen.
    ReplacesUnseen,
    /// A node that lost its state claims to have seen all of its earlier writes.
    RemembersAll,
    /// The clock ignores observed timestamps.
    ClockAlone,
    /// A truncated section claims its full range.
    CutUnsaid,
    /// Writes of unreachable nodes are not relayed.
    NeverRelays,
    /// Checksums are not compared.
    SumsUncompared,
    /// Timestamps from the future are accepted.
    FutureTaken,
}
