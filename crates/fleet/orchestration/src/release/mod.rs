//! Releases: which tree each site should run at a destination. Orders only carry the data.
//!
//! One replicated [`Record`] per destination and selector has the desired state, and only [`Record::apply`] changes it.
//! Each site reports its [`Trees`]. Every member combines both with the orders into a [`Catalog`], from which the sites,
//! the author and the listings decide. docs/design/releases.md has the invariants.
mod adapter;
mod admission;
mod assignment;
mod candidate;
mod catalog;
mod effect;
mod evidence;
mod failure;
mod fallback;
mod forecast;
mod machine;
mod record;
mod remedy;
mod rollback;
mod selector;
mod site_set;
mod trees;
mod update;
mod verdict;
mod waves;

pub use assignment::{Assignment, Offer, are_nested};
pub use candidate::{Candidate, Halt, HaltCause, Pause};
pub use catalog::{Catalog, Group, Origin, Stored};
pub use effect::{Command, Effect, Operation, SiteChange, Situation, When, Work};
pub use evidence::{Evidence, Presence, Trial};
pub use failure::{Failure, INTERRUPTED_HOOK_PREFIX};
pub use machine::{Event, Refusal};
pub use record::{Fate, RECORD_PREFIX, Record, Release, SITES_MAX, TABLE};
pub use remedy::{Check, Found, Remedy, Trigger};
pub use rollback::DIGEST_DIGITS_MIN;
pub use selector::{canonical, lists_names};
pub use site_set::SiteSet;
pub use trees::{Fallback, TREES_PREFIX, Tree, Trees};
pub use update::Update;
pub use verdict::{Advice, Condition, Verdict};
pub use waves::Tick;
