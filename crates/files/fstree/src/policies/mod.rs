//! What a job does, in the terms of the code that does it. [`crate::plan`] derives these from options and rights, so the
//! scanner and the receiver see no flags, and need not know which command has started them.
mod receive;
mod scan;

pub use receive::Freeing;
pub(crate) use receive::{
    BasisUse, Comparison, CopyingPass, DeletionPolicy, MetadataPolicy, MetadataRules, NamingPolicy,
    OnExisting, Policies, QuickCheck, ReportPolicy, ReusePolicy, Run, SpacePolicy, UpdatePolicy, Writing,
};
pub(crate) use scan::{ContentPolicy, Depth, ListedPaths, OnMissing, RecordPolicy, Sorting, WalkPolicy};
pub use scan::{OnChange, ScanPolicies};
