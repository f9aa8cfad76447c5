//! Deliberate protocol bugs for mutation testing. The tests must detect each one. Compiled only with the `mutations`
//! feature, which production builds do not enable.

/// One bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// Batches are ordered without an availability certificate.
    UncertifiedBatches,
    /// A transaction that was applied before is applied again.
    AppliesRepeated,
    /// A stable checkpoint is accepted without comparing it with the local state.
    CheckpointUncompared,
    /// A peer's snapshot is accepted without verifying its digest.
    SnapshotUnchecked,
    /// The prepare quorum is one vote too small.
    PrepareQuorumSmall,
    /// The commit quorum is one vote too small.
    CommitQuorumSmall,
    /// Votes are not persisted.
    VotesUnpersisted,
    /// Prepared certificates (in Raft, a follower's log entries) are not persisted.
    PreparedUnpersisted,
    /// A replica that lost its records votes immediately.
    LostVotesAtOnce,
    /// A restore from a stale backup is not detected.
    CopyUnnoticed,
    /// A view change omits the prepared certificates.
    ViewChangeForgets,
    /// The prepared certificates in a view change are not verified.
    PreparedUnchecked,
    /// A new view selects the digest prepared in the lowest view.
    LowestViewWins,
    /// A new view omits the last prepared slot.
    NewViewDropsLast,
    /// Votes are granted to a candidate whose log is out of date.
    ElectsAnybody,
    /// Entries are appended without the log consistency check.
    AppendsBlindly,
    /// Votes for subblocks are not persisted.
    SubblockUnpersisted,
    /// Neither the VRF proof nor the sample is verified.
    RandomProofUnchecked,
    /// A vote counts even if the recipient is not in its sample.
    SampleUnchecked,
    /// The sampled quorum is one vote too small.
    SampledQuorumSmall,
    /// A report omits the prepared subblocks.
    ReportsNothing,
    /// A replica's own header is not persisted.
    HeaderUnpersisted,
    /// A replica votes for a second header of the same author and round.
    VotesTwice,
    /// The quorum for a header is one vote too small.
    HeaderQuorumSmall,
    /// A vertex enters the DAG before its parents.
    ParentsUnawaited,
    /// A vertex's certificate is not verified.
    VerticesUnchecked,
    /// A header may have fewer than a quorum of parents.
    ParentsUncounted,
    /// A leader is committed with one supporter too few.
    CommitSupportSmall,
    /// Earlier leaders are committed without a path to them.
    LeaderPathUnchecked,
    /// Earlier leaders are skipped.
    LeadersSkipped,
    /// Positions after the last one of an epoch are executed too.
    EndIgnored,
    /// Neither messages nor signatures are bound to an epoch.
    EpochUnbound,
    /// A new epoch does not remember which transactions were applied before it.
    SessionsForgotten,
    /// An epoch end is accepted without verifying its certificate.
    EndUnproven,
    /// An epoch's initial state is accepted without verifying its digest.
    OriginUnchecked,
    /// The next committee depends on the replica's local observations.
    TrustsItself,
}
