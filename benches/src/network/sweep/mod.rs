//! `bench sweep`: a first transfer over each of many random links, compared with tuned iperf3 (8 BBR streams). It prints
//! every link, then the worst ones, and fails if DWCP reaches 0.9 of iperf3 on fewer than nine links in ten.
//!
//! Arguments are link numbers or ranges such as `7` and `1-40`, or `fat` for 2 Gbit/s and 150 ms. `DWCP_BENCH_SEED`
//! selects another set of links. Links run concurrently while their rates add up to at most `DWCP_BENCH_MBIT`.
mod links;
mod trial;

use std::sync::mpsc;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::measure::median;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use links::Case;
use trial::Trial;

fn main() -> Result<()> {
    let missing = (!installed("iperf3")).then(|| "iperf3 is not installed".to_owned());
    if let Some(reason) = dwcp_wan::unavailable().or(missing) {
        println!("bench sweep: skipped: {reason}");
        return Ok(());
    }
    let seed = setting("DWCP_BENCH_SEED", 1);
    let cases = select(seed, std::env::args().skip(1).collect())?;
    let count = cases.len();
    println!("{}  iperf3  resent    dwcp  resent  ratio", links::HEADER);
    let trials = measure_all(cases, &Scratch::new()?);
    let failed = count - trials.len();
    let (mut valid, void): (Vec<Trial>, Vec<Trial>) =
        trials.into_iter().partition(|trial| trial.void().is_none());
    valid.sort_by(|one, other| one.ratio().total_cmp(&other.ratio()));
    println!("the worst links:");
    valid.iter().take(WORST).for_each(print);
    let reached = valid.iter().filter(|trial| trial.ratio() >= RATIO_MIN).count();
    println!(
        "seed {seed}, load {}: {reached} of {} links reach {RATIO_MIN} of iperf3 (target: nine in ten), median {:.2}; \
         {} void, {failed} failed",
        load(),
        valid.len(),
        median(valid.iter().map(Trial::ratio).collect()),
        void.len(),
    );
    ensure!(failed == 0, "some links could not be measured");
    ensure!(!valid.is_empty(), "every run was void");
    ensure!(reached * 10 >= valid.len() * 9, "the target was missed");
    Ok(())
}

fn select(seed: u64, mut words: Vec<String>) -> Result<Vec<Case>> {
    if words.is_empty() {
        words.push(DEFAULT_LINKS.to_owned());
    }
    let mut cases = Vec::new();
    for word in words {
        if word == "fat" {
            cases.push(Case::fat(0));
            continue;
        }
        let (first, last) = word.split_once('-').unwrap_or((&word, &word));
        let numbers = first.parse::<u64>().ok().zip(last.parse().ok());
        let (first, last) =
            numbers.with_context(|| format!("'{word}' is not a link number, a range or `fat`"))?;
        cases.extend((first..=last).map(|number| Case::random(seed, number)));
    }
    Ok(cases)
}

/// Measures the links, as many at a time as the CPU budget allows. A link above the budget runs alone.
fn measure_all(mut waiting: Vec<Case>, scratch: &Scratch) -> Vec<Trial> {
    let budget = setting("DWCP_BENCH_MBIT", 1000);
    let cost = |case: &Case| (case.rate_bits_per_s / 1_000_000 + FIXED_COST_MBIT).min(budget);
    // The longest runs start first, so that they overlap with the others.
    waiting.sort_by_key(|case| std::cmp::Reverse(case.seconds()));
    let (sender, results) = mpsc::channel();
    let (mut trials, mut free) = (Vec::new(), budget);
    std::thread::scope(|scope| {
        while !waiting.is_empty() || free < budget {
            if let Some(position) = waiting.iter().position(|case| cost(case) <= free) {
                let (case, sender) = (waiting.remove(position), sender.clone());
                free -= cost(&case);
                scope.spawn(move || sender.send((Trial::measure(&case, scratch), case)).is_ok());
                continue;
            }
            let Ok((result, case)) = results.recv() else { return };
            free += cost(&case);
            match result {
                Ok(trial) => {
                    print(&trial);
                    trials.push(trial);
                }
                Err(error) => println!("{case}  failed: {error:#}"),
            }
        }
    });
    trials
}

fn print(trial: &Trial) {
    let Trial { case, iperf3, dwcp } = trial;
    let [iperf3, dwcp] =
        [iperf3, dwcp].map(|run| format!("{:>7.2} {:>6.1}%", run.utilisation(case), run.resent * 100.0));
    println!("{case} {iperf3} {dwcp} {:>6.2} {}", trial.ratio(), trial.void().unwrap_or_default());
}

const DEFAULT_LINKS: &str = "1-50";
const RATIO_MIN: f64 = 0.9;
const WORST: usize = 5;
/// The CPU that any link needs for its emulator's timers and its processes, as an equivalent rate.
const FIXED_COST_MBIT: u64 = 60;
