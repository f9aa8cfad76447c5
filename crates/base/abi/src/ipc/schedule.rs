//! The messages by which a worker relays [`Urgency`] and [`RateGrant`] between control and a peer.
use crate::codec::records;
use crate::wire::{Consent, JobShare, RateGrant, Urgency};

records! {
    /// States the urgency of a local job to its peer.
    pub struct LocalUrgency {
        /// The job ID.
        pub job: u64,
        /// The statement.
        pub urgency: Urgency,
    }

    /// The peer's answer for a local job. A worker answers in place of a peer that has no scheduler.
    pub struct LocalGrant {
        /// The job ID.
        pub job: u64,
        /// The answer.
        pub grant: RateGrant,
    }

    /// The urgency that a peer has stated for a job that it started.
    pub struct IncomingUrgency {
        /// [`super::IncomingJob::serial`].
        pub serial: u64,
        /// The statement.
        pub urgency: Urgency,
    }

    /// The share of a job that a peer started. A worker enforces it on a fetch, and asks the peer to on a send.
    pub struct IncomingLease {
        /// [`super::IncomingJob::serial`].
        pub serial: u64,
        /// The weight of a fetch, with 0 for the one that the peer chose, and the rate limit.
        pub share: JobShare,
        /// Whether the peer may promise the job's deadline.
        pub consent: Consent,
        /// How long the share of a fetch applies.
        pub duration_ms: u32,
    }
}
