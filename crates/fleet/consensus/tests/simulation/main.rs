//! Deterministic simulation of replicas in virtual time.
//!
//! `DWCP_CONSENSUS_SEEDS` or `DWCP_SEEDS` sets the number of seeds (default 250), starting at `DWCP_FIRST_SEED`.
//! Expensive sweeps run a fraction of them. The value `endless` runs until interrupted, and prints progress every
//! thousand seeds with `-- --nocapture`.
//!
//! The default run takes about a minute and a half on two cores. For an overnight run, use
//! `DWCP_CONSENSUS_SEEDS=40000`, which takes a few hours.
mod check;
mod cluster;
mod decoders;
mod disk;
mod failover;
mod history;
mod impersonation;
mod keys;
mod mutants;
mod network;
mod node;
mod performance;
mod queue;
mod rng;
mod samples;
mod scenario;
mod stale_restore;
mod sweep;
mod trust;
mod world;

fn number(name: &str, otherwise: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return otherwise };
    if text == "endless" { u64::MAX } else { text.parse().unwrap_or(otherwise) }
}
