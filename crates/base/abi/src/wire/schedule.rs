//! The frames by which the schedulers of two nodes agree on a job.
//!
//! The owner of a job states its [`Urgency`], and the other node answers with a [`RateGrant`]. Both are repeated while
//! they apply, and expire otherwise, so a lost frame needs no retransmission.
use crate::codec::{codes, records};

codes! {
    /// Whether the owner of a job has promised its deadline.
    pub enum Promise: u8 {
        /// The owner has not promised it, and cannot at present.
        None = 0,
        /// The owner has promised it, or will as soon as the other node consents.
        Wanted = 1,
    }

    /// The other node's answer to [`Promise::Wanted`].
    pub enum Consent: u8 {
        /// No promise is wanted, or the node has not measured its link yet.
        Undecided = 0,
        /// The node treats the deadline as its own promise.
        Given = 1,
        /// The deadline does not fit beside the node's earlier promises.
        Refused = 2,
    }
}

records! {
    /// What a job needs. It is a request, which the other node weighs against its other jobs.
    pub struct Urgency {
        /// The weight of the job's priority, as in [`super::JobShare`].
        pub weight: u8,
        /// The time until the deadline; 0 = none. It is relative, so the nodes' clocks need not agree.
        pub due_in_ms: u64,
        /// The estimated wire bytes that remain.
        pub bytes_left: u64,
        /// Whether the deadline is to be promised.
        pub promise: Promise,
    }

    /// What the other node allots to a job.
    pub struct RateGrant {
        /// The highest rate on the wire at which the owner may send; 0 = any.
        pub bytes_per_s: u64,
        /// Whether the deadline may be promised.
        pub consent: Consent,
    }
}
