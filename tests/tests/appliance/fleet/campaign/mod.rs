//! A seeded campaign on five real nodes: orders, releases, stores and rebalances under kills, partitions, clock steps and
//! damage to pool copies. The simulators inject only the faults that they model, so this test runs the daemons themselves.
//!
//! [`plan`] derives each round from its seed, [`round`] performs it, and [`oracle`] judges the result by the disks alone.
//! [`convergence`] has a fleet of its own, because only a cluster with one voter can be restored.
//! A seed fixes the actions but not their timing, so a replay may need several attempts.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `DWCP_CAMPAIGN_SEED` | The seed of the first round. Each further round takes the next one. | 1 |
//! | `DWCP_CAMPAIGN_ROUNDS` | The number of rounds | 2 |
//! | `DWCP_CAMPAIGN_BINARIES` | The absolute path of a directory with other programs to test | This build |
mod convergence;
mod halts;
mod oracle;
mod plan;
mod release_oracle;
mod round;
mod sites;
mod tree;

use std::path::PathBuf;
use std::time::Instant;

use oracle::Oracle;
use plan::RoundPlan;
use sites::Sites;

#[test]
fn data_sets_and_orders_survive_random_faults() {
    let first_seed = number_in("DWCP_CAMPAIGN_SEED").unwrap_or(1);
    let rounds = number_in("DWCP_CAMPAIGN_ROUNDS").unwrap_or(2);
    let binaries = std::env::var_os("DWCP_CAMPAIGN_BINARIES").map(PathBuf::from);
    let sites = match Sites::start(binaries.as_deref()) {
        Ok(sites) => sites,
        Err(reason) => return println!("skipped: {reason}"),
    };
    let mut oracle = Oracle::new(sites.iter().map(|member| member.home.clone()).collect());
    for index in 0..rounds {
        let _replay = Replay { first_seed, rounds: index + 1, binaries: binaries.clone() };
        let plan = RoundPlan::draw(first_seed.wrapping_add(index));
        println!("round {} of {rounds}: {plan:?}", index + 1);
        let start = Instant::now();
        round::run(&plan, &sites, &mut oracle);
        println!("round {} passed in {:.1} s", index + 1, start.elapsed().as_secs_f64());
    }
}

#[test]
fn releases_converge_after_random_faults() {
    let first_seed = number_in("DWCP_CAMPAIGN_SEED").unwrap_or(1);
    let mut campaign = convergence::Campaign::start();
    for index in 0..number_in("DWCP_CAMPAIGN_ROUNDS").unwrap_or(2) {
        let _replay = Replay { first_seed, rounds: index + 1, binaries: None };
        campaign.run_round(first_seed.wrapping_add(index));
    }
}

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, but is {text:?}")))
}

/// Prints the command that replays the campaign, if it is dropped by a panic.
struct Replay {
    first_seed: u64,
    rounds: u64,
    binaries: Option<PathBuf>,
}

impl Drop for Replay {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let binaries =
            self.binaries.as_ref().map(|path| format!("DWCP_CAMPAIGN_BINARIES={} ", path.display()));
        println!(
            "replay with: {}DWCP_CAMPAIGN_SEED={} DWCP_CAMPAIGN_ROUNDS={} \
             cargo test -p dwcp-tests appliance::fleet::campaign -- --nocapture",
            binaries.unwrap_or_default(),
            self.first_seed,
            self.rounds,
        );
    }
}
