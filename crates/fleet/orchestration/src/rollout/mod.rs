//! Progressive rollout: a change reaches a growing canary group, which is compared with the concurrent control group.
//!
//! A [`Rollout`] is the replicated state. Every member runs a [`Controller`] on the same [`Comparison`], and the first one
//! that records an [`Action`] decides, so no member is indispensable.
mod analysis;
mod baseline;
mod controller;
mod profile;
mod roll_call;
#[cfg(test)]
mod simulation;
mod stalls;
mod state;
pub(crate) mod steps;
mod tally;

pub use analysis::{Comparison, Verdict};
pub use baseline::{Baseline, GoodputSample, GoodputStrata};
pub use controller::Controller;
pub use profile::Profile;
pub use roll_call::MemberReport;
pub use stalls::{StallDetector, WatchedTransfer};
pub use state::{Action, Event, Phase, Rollout, RolloutPlan};
pub use steps::Step;
pub use tally::{Proportion, Tally};
