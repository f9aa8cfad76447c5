//! What a receiver knows of a peer's schedule. The dataplane writes one file for each, and control reports them.
use crate::codec::records;

records! {
    /// A schedule of a peer that has sent to this node.
    pub struct ExpectedSchedule<'a> {
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// The name of the schedule at the peer.
        pub name: &'a [u8],
        /// The destination as the peer wrote it.
        pub destination: &'a [u8],
        /// The end of its last complete run, in milliseconds since 1970; 0 = there was none.
        pub succeeded_ms: u64,
        /// It is overdue from this time on.
        pub overdue_ms: u64,
    }
}

/// The directory of these files, in the state directory.
pub const EXPECTED_SCHEDULES_DIRECTORY: &str = "incoming-schedules";
/// The extension of a file that is complete.
pub const EXPECTED_SCHEDULE_EXTENSION: &str = "schedule";
