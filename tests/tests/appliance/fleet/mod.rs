//! Tests of a fleet: several real nodes on loopback that form a cluster. Only [`campaign`] and [`nat`] need root.
//!
//! [`data`], [`shops`] and [`router`] are the support code, and each other module tests one feature.
mod bootstrap;
mod campaign;
mod candidates;
mod convergence;
mod data;
mod joining;
mod manual;
mod mesh;
mod nat;
mod non_voters;
mod operations;
mod order_options;
mod order_safety;
mod orders;
mod page;
mod placement;
mod pool_safety;
mod promises;
mod relays;
mod release_copies;
mod release_safety;
mod release_status;
mod releases;
mod resources;
mod restore;
mod rollout;
mod router;
mod rule_changes;
mod setup;
mod shops;
mod standby;
mod standing;
mod traffic;
mod validation;
mod verdicts;
