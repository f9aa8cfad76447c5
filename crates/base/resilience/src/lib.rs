//! Control's policies: health, circuit breakers, recovery, and job admission and retries.
//!
//! This crate does no I/O and reads no clock. Times are passed in as a [`Duration`](core::time::Duration) since the
//! caller started, so every result depends only on the inputs.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod admission;
mod backoff;
mod breaker;
mod breaker_set;
mod health;
mod protocol_selector;
mod rate_limit;
mod recovery;

pub use admission::{Admission, Refusal, RetryDecision, RetryPolicy};
pub use backoff::Backoff;
pub use breaker::{Breaker, BreakerLimits, BreakerState};
pub use breaker_set::{Breakers, Permit, Unproven};
pub use health::{Component, ComponentState, Overall, Report, overall};
pub use protocol_selector::{
    ClusterSample, FaultAssumption, ProtocolChoice, ProtocolLimits, ProtocolSelector,
};
pub use rate_limit::{RateLimitDecision, RateLimiter};
pub use recovery::{Recovery, RecoveryLimits, RecoveryState};
