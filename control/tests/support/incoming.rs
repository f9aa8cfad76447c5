//! Events about a transfer that the peer paris started. Its path contains markup.
use dwcp_abi::ipc::{Counts, IncomingEnded, IncomingJob, JobState, Outcome};
use dwcp_abi::wire::TreeOptions;

pub(crate) fn running(serial: u64) -> IncomingJob<'static> {
    IncomingJob {
        serial,
        peer: b"paris",
        job: serial,
        attempt: 1,
        is_fetch: false,
        options: TreeOptions::DELETE,
        export: b"in",
        paths: b"\x0b\0in/<u id=y>",
        path_count: 1,
        state: JobState::Running,
        counts: Counts { bytes_done: 100, entries_done: 2, ..Counts::NOTHING },
        at_ms: 1_800_000_000_000,
        elapsed_ms: 2000,
    }
}

pub(crate) fn ended(serial: u64, outcome: Outcome) -> IncomingEnded<'static> {
    IncomingEnded { job: running(serial), outcome, deleted: 1, deleted_names: b"\x03\0old", text: b"" }
}
