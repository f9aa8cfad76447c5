//! Measures how fast unchanged content is detected, compared with a plain memory comparison.
use std::hint::black_box;

use anyhow::{Result, ensure};
use dwcp_benches::data::Pair;
use dwcp_benches::measure::{median, thread_cpu_s};

use crate::{middle, ours, sent};

const BYTES_MAX: usize = 50_000_000;
/// The measurement is repeated because one comparison takes only milliseconds.
const ROUNDS: usize = 5;

/// Prints the row, using the start of a pair's target.
pub(crate) fn print(pair: &Pair, level: u8) -> Result<()> {
    let bytes = &pair.target[..pair.target.len().min(BYTES_MAX)];
    let same = Pair { name: pair.name.clone(), target: bytes.to_vec(), baseline: bytes.to_vec() };
    let (mut compared, mut in_long_blocks, mut as_sent) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let start = thread_cpu_s()?;
        ensure!(black_box(&same.target) == black_box(&same.baseline), "copies differ");
        compared.push(thread_cpu_s()? - start);
        in_long_blocks.push(ours::measure(&same, level)?.0);
        as_sent.push(sent::measure(&same, level)?);
    }
    let rate = |seconds: f64| bytes.len() as f64 * 1e-9 / seconds;
    println!(
        "identical content, {:.1} MB of {}: {:.2} GB/s in long blocks, {:.2} as sent; plain comparison {:.2}",
        bytes.len() as f64 * 1e-6,
        pair.name,
        rate(middle(&in_long_blocks)?.encode_s),
        rate(middle(&as_sent)?.encode_s),
        rate(median(compared))
    );
    Ok(())
}
