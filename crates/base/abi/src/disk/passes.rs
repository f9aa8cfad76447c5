//! What a receiver carries from one attempt of a job to the next. The files end with the job.
use crate::codec::records;

records! {
    /// The findings of a job's passes so far.
    pub struct PassRecord {
        /// In the latest copying pass, an entry has failed for another reason than a lack of space.
        pub has_failed: bool,
        /// The job has run out of space before it has stored any content.
        pub has_stored_nothing: bool,
        /// A pass has deleted all extraneous entries, without a failure.
        pub has_deleted_all: bool,
        /// A pass has deleted nothing because of `--max-delete`.
        pub is_over_max_delete: bool,
        /// The regular files in the sources of a move, before any was removed.
        pub files: u64,
        /// Their size, as in [`crate::wire::ReportSummary::total_bytes`].
        pub total_bytes: u64,
    }

    /// A file of filter rules at the destination, as the job first found it. Its text follows the record.
    pub struct RuleFileRecord {
        /// The start of the BLAKE3 hash of its directory's path, a NUL, and its name.
        pub key: [u8; 16],
        /// Whether there was such a file.
        pub exists: bool,
        /// The length of its text.
        pub text_bytes: u32,
    }
}

impl PassRecord {
    /// The findings before the first pass.
    pub const NOTHING: Self = Self {
        has_failed: false,
        has_stored_nothing: false,
        has_deleted_all: false,
        is_over_max_delete: false,
        files: 0,
        total_bytes: 0,
    };
}
