//! Messages about incoming jobs: the sends and fetches that peers start on this node.
use super::{Counts, JobState, Outcome};
use crate::codec::records;
use crate::wire::TreeOptions;

records! {
    /// One attempt of a job that a peer started. Every report is complete, so control needs no earlier report to
    /// interpret it.
    pub struct IncomingJob<'a> {
        /// Identifies the attempt within one dataplane process.
        pub serial: u64,
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// The peer's id for the job.
        pub job: u64,
        /// The peer's attempt number.
        pub attempt: u32,
        /// 1 = the peer reads from this node; 0 = it writes to this node.
        pub is_fetch: bool,
        /// Options that the peer requested.
        pub options: TreeOptions,
        /// Name of the export that covers the first path; empty if there is none.
        pub export: &'a [u8],
        /// The first paths as the peer wrote them, each prefixed with a `u16` length.
        pub paths: &'a [u8],
        /// Number of paths that the peer named.
        pub path_count: u32,
        /// The latest state.
        pub state: JobState,
        /// Progress so far.
        pub counts: Counts,
        /// Wall-clock time of this report, in milliseconds since 1970.
        pub at_ms: u64,
        /// Monotonic time from the start of the attempt to this report, in milliseconds.
        pub elapsed_ms: u64,
    }

    /// The result of an attempt that a peer started.
    pub struct IncomingEnded<'a> {
        /// The attempt and its final counts.
        pub job: IncomingJob<'a>,
        /// How it ended.
        pub outcome: Outcome,
        /// Entries that it deleted on this node.
        pub deleted: u64,
        /// The names of the first deleted entries, relative to the destination, each prefixed with a `u16` length.
        pub deleted_names: &'a [u8],
        /// Why it did not succeed, as a [list of causes](crate::wire::CauseRecord). They may come from the peer.
        pub text: &'a [u8],
    }

    /// Acknowledges an [`IncomingEnded`].
    pub struct ForgetIncoming {
        /// [`IncomingJob::serial`].
        pub serial: u64,
    }
}
