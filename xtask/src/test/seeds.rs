//! Selects the seeds of a run. Every seeded test has fixed seeds by default, and `.cargo/config.toml` fixes that of the
//! property tests. An ordinary run only shortens the simulators, and `--all` explores new seeds.
use std::{
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

/// The environment that limits the simulators to the first tenth of their seeds. It is empty if the user has set a
/// number of seeds.
pub(super) fn first_tenth() -> Vec<(&'static str, String)> {
    let is_seed_count = |name: &str| name.starts_with("DWCP_") && name.ends_with("SEEDS");
    if std::env::vars_os().any(|(name, _)| is_seed_count(&name.to_string_lossy())) {
        return Vec::new();
    }
    TENTHS.map(|(name, count)| (name, count.to_string())).into()
}

/// The environment that gives the simulators, the differential test, the property tests and the campaigns new seeds.
pub(super) fn exploring() -> Vec<(&'static str, String)> {
    [FIRST_SEED, "PROPTEST_RNG_SEED", "DWCP_CAMPAIGN_SEED"].map(|name| (name, SEED.to_string())).into()
}

/// Prints the seed of [`exploring`], and how to use it again.
pub(super) fn print_replay() {
    let seed = *SEED;
    println!("the seed of this run is {seed}");
    println!("  replay the run:  {FIRST_SEED}={seed} cargo xtask test --all");
    let assignments = Vec::from_iter(exploring().iter().map(|(name, value)| format!("{name}={value}")));
    println!("  replay one test: {} cargo xtask test NAME", assignments.join(" "));
}

/// The user's seed, or a random one. A random seed has 32 bits, so that tests can add to it and scale it.
static SEED: LazyLock<u64> = LazyLock::new(|| {
    let chosen = std::env::var(FIRST_SEED).ok().and_then(|text| text.parse().ok());
    chosen.unwrap_or_else(|| RandomState::new().hash_one(()) >> 32)
});

const FIRST_SEED: &str = "DWCP_FIRST_SEED";
/// The variable that sets each simulator's number of seeds, and a tenth of its default.
const TENTHS: [(&str, u64); 4] = [
    ("DWCP_SIM_SEEDS", 100),
    ("DWCP_TUNNEL_SEEDS", 100),
    ("DWCP_CONSENSUS_SEEDS", 25),
    ("DWCP_CRDT_SEEDS", 100),
];

#[cfg(test)]
mod tests {
    /// Without the variable, proptest takes its seed from the operating system.
    #[test]
    fn tests_run_with_a_seed_for_proptest() {
        let seed = std::env::var("PROPTEST_RNG_SEED").expect(".cargo/config.toml sets the variable");
        assert!(seed.parse::<u64>().is_ok(), "{seed}");
    }
}
