//! The record of a hook that is due. The dataplane creates one file for each, and control removes it after the run.
use crate::codec::records;

records! {
    /// A peer's transfer that has delivered everything to an export with a hook. The fields are those of
    /// [`crate::ipc::IncomingJob`], so that control can record the transfer if the dataplane dies before it reports it.
    pub struct DueHook<'a> {
        /// The dataplane process that has received the transfer.
        pub instance: u64,
        /// Identifies the attempt within that process.
        pub serial: u64,
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// The peer's ID for the job.
        pub job: u64,
        /// The peer's attempt number.
        pub attempt: u32,
        /// Whether the source was a stream.
        pub is_stream: bool,
        /// The name of the export.
        pub export: &'a [u8],
        /// The destination as the peer wrote it, prefixed with a `u16` length.
        pub paths: &'a [u8],
        /// The time of the arrival, in milliseconds since 1970.
        pub at_ms: u64,
        /// The time from the start of the attempt to the arrival, in milliseconds.
        pub elapsed_ms: u64,
    }
}

/// The directory of these files, in the state directory. Their names sort in the order of arrival.
pub const DUE_HOOKS_DIRECTORY: &str = "hooks";
