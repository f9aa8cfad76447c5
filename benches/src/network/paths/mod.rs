//! `bench paths`: transfers over two links at once, failover, single links against tuned iperf3, and hosts that default
//! to CUBIC. Every measurement is one run from a cold start. The benchmark fails if a row fails or misses its floor.
//!
//! [`options::USAGE`] lists the arguments, and [`table`] the rows.

mod failover;
mod network;
mod nodes;
mod options;
mod sync;
mod table;
mod throughput;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use dwcp_wan::LinkSpec;

use self::options::Options;
use self::table::Row;
use crate::harness::link;
use crate::runner::{Runner, named};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let options = Options::parse(runner.words.iter().cloned())?;
    link::require_emulator()?;
    for row in named(&options.rows, table::ROWS, |row| row.name)? {
        runner.attempt(row.name, || row.run(runner, &Trial::new(row, &options)?));
    }
    Ok(())
}

/// The inputs of one row.
pub(crate) struct Trial<'a> {
    options: &'a Options,
    links: [LinkSpec; 2],
    scratch: Scratch,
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
