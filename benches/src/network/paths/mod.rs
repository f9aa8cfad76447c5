//! `bench paths`: transfers over two links at once, failover, single links against tuned iperf3, and hosts that default
//! to CUBIC. Every measurement is one run from a cold start. The benchmark fails if a row fails or misses its floor.
//!
//! [`options::USAGE`] lists the arguments, and [`table`] the rows.
mod cpu;
mod failover;
mod network;
mod nodes;
mod options;
mod sync;
mod table;
mod throughput;

use anyhow::{Result, ensure};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_wan::LinkSpec;
use options::Options;
use table::Row;

fn main() -> Result<()> {
    let options = Options::parse(std::env::args().skip(1))?;
    if let Some(reason) = dwcp_wan::unavailable() {
        println!("bench paths: skipped: {reason}");
        return Ok(());
    }
    println!("| Row | Measurement | Result | Floor | Goal | Details |");
    println!("|---|---|---|---|---|---|");
    let mut missed = Vec::new();
    for row in &options.rows {
        let Row { name, title, target, .. } = row;
        if let Some(tool) = row.tool.filter(|tool| !installed(tool)) {
            println!("| {name} | {title} | skipped | {target} | {tool} is not installed |");
            continue;
        }
        let outcome = (row.measure)(&Trial::new(row, &options)?);
        match &outcome {
            Ok(Outcome { value, details }) => {
                println!("| {name} | {title} | {value:.2} | {target} | {details} |")
            }
            Err(error) => println!("| {name} | {title} | failed | {target} | {error:#} |"),
        }
        if !outcome.is_ok_and(|outcome| target.is_met_by(outcome.value)) {
            missed.push(*name);
        }
    }
    println!("load {}", load());
    ensure!(missed.is_empty(), "these rows failed or missed their floor: {}", missed.join(", "));
    Ok(())
}

/// The inputs of one row.
struct Trial<'a> {
    options: &'a Options,
    links: [LinkSpec; 2],
    scratch: Scratch,
}

/// The result of one row.
struct Outcome {
    value: f64,
    details: String,
}

impl<'a> Trial<'a> {
    fn new(row: &Row, options: &'a Options) -> Result<Self> {
        let link =
            |index: usize| network::parse_link(options.links[index].as_deref().unwrap_or(row.links[index]));
        Ok(Self { options, links: [link(0)?, link(1)?], scratch: Scratch::new()? })
    }

    /// The bytes that a link carries in `seconds` at its nominal rate.
    fn bytes_in(&self, link: usize, seconds: u64) -> u64 {
        self.links[link].there.rate_bits_per_s.unwrap_or(0) / 8 * seconds
    }
}
