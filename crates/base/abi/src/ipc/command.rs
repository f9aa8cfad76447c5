//! Commands: control to one worker, through that worker's command ring.
use super::{ForgetIncoming, IncomingLease, LocalUrgency};
use crate::codec::{messages, records};
use crate::wire::{JobShare, TreeOptions};

messages! {
    /// A command to a worker. A job's commands go to its home worker, `job % workers`.
    pub enum Command<'a> {
        /// Start sending local paths to a peer.
        Send(SendJob<'a>) = 1,
        /// Start fetching a peer's paths into a local directory.
        Fetch(FetchJob<'a>) = 2,
        /// Cancel a job. Results in a `Finished` event with `Outcome::Cancelled`.
        Cancel(CancelJob) = 3,
        /// Control has stored the job's result, so the worker may drop it.
        Forget(ForgetJob) = 4,
        /// Report every job that the worker knows, then `SnapshotEnd`.
        Snapshot(Snapshot) = 5,
        /// Measure the RTT to a peer. Results in a `Pong` event.
        Ping(Ping<'a>) = 6,
        /// Stop a job's attempt and keep its partial files. Results in a `Finished` event with `Outcome::Interrupted`.
        Pause(PauseJob) = 7,
        /// Prune the stored baselines and list the rest. Results in `Baselines` events.
        Baselines(BaselinesQuery<'a>) = 8,
        /// Set a job's weight and rate limit, replacing the default [`JobShare`].
        Share(ShareJob) = 9,
        /// Control has stored the end of a job that a peer started.
        ForgetIncoming(ForgetIncoming) = 10,
        /// Replace a job's share for a limited time. Afterwards, the share from the last `Share` command applies again.
        Lease(LeaseShare) = 11,
        /// State a job's urgency to its peer. Results in a `Grant` event if the peer answers.
        Urgency(LocalUrgency) = 40,
        /// Set the share of a job that a peer started, for a limited time.
        LeaseIncoming(IncomingLease) = 41,
    }
}

records! {
    /// Per-job options.
    pub struct JobOptions {
        /// Lanes requested for the job's session; 0 = the configured `initial_streams`.
        pub streams: u16,
        /// 1 = the job has high priority and may use the reserved slots.
        pub is_urgent: bool,
        /// 1 = the job must not touch the node's own files, because its caller's role is below `admin`.
        pub is_restricted: bool,
        /// How the tree is treated.
        pub tree: TreeOptions,
    }

    /// Start sending. `sources` are absolute local paths, each prefixed with a `u16` length.
    pub struct SendJob<'a> {
        /// The durable job ID, assigned by control and never reused on this node.
        pub job: u64,
        /// The attempt number, starting at 1.
        pub attempt: u32,
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// The path at the peer, either as an absolute path inside an export or as `export-name/relative/path`.
        pub destination: &'a [u8],
        /// Options.
        pub options: JobOptions,
        /// Filter rules, as in [`crate::wire::filter_rules`].
        pub filters: &'a [u8],
        /// Paths, each prefixed with a `u16` length.
        pub sources: &'a [u8],
    }

    /// Start fetching. `sources` are paths at the peer, in the same form as in [`SendJob`].
    pub struct FetchJob<'a> {
        /// The durable job ID, assigned by control.
        pub job: u64,
        /// The attempt number, starting at 1.
        pub attempt: u32,
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// The absolute local destination path.
        pub destination: &'a [u8],
        /// Options.
        pub options: JobOptions,
        /// Filter rules, as in [`crate::wire::filter_rules`].
        pub filters: &'a [u8],
        /// Paths, each prefixed with a `u16` length.
        pub sources: &'a [u8],
    }

    /// Cancel a job.
    pub struct CancelJob {
        /// The job ID.
        pub job: u64,
    }

    /// Stop a job's current attempt.
    pub struct PauseJob {
        /// The job ID.
        pub job: u64,
    }

    /// Set a job's share of the lanes.
    pub struct ShareJob {
        /// The job ID.
        pub job: u64,
        /// The weight and rate limit.
        pub share: JobShare,
    }

    /// A share from the scheduler. It expires, so that no rate cap outlives control.
    pub struct LeaseShare {
        /// The job ID.
        pub job: u64,
        /// The weight, which may exceed [`JobShare::WEIGHT_MAX`], and the rate limit.
        pub share: JobShare,
        /// How long the share applies.
        pub duration_ms: u32,
    }

    /// Forget a finished job.
    pub struct ForgetJob {
        /// The job ID.
        pub job: u64,
    }

    /// Measure the RTT over an authenticated connection to a peer.
    pub struct Ping<'a> {
        /// Echoed in `Pong`.
        pub token: u64,
        /// The peer's configured name.
        pub peer: &'a [u8],
    }

    /// Prune and list the stored baselines. Versions that match `unused_s` and `path` are deleted, least recently used
    /// first, until the store holds at most `keep_bytes`.
    pub struct BaselinesQuery<'a> {
        /// Echoed in `Baselines`.
        pub token: u64,
        /// The target size of the store; `u64::MAX` = delete nothing.
        pub keep_bytes: u64,
        /// Delete only versions that have been unused for this many seconds.
        pub unused_s: u64,
        /// Delete only versions of files at or below this path; empty = any file.
        pub path: &'a [u8],
    }

    /// Request the state of all jobs.
    pub struct Snapshot {
        /// Echoed in `SnapshotEnd`.
        pub token: u64,
    }
}
