//! `bench loopback`: memory to memory over loopback, with TLS off, CUBIC, and one pinned thread per side. Cache-hot
//! buffers are compared with the better of `iperf3 -P 1` and `-P 8` (target: at least 0.95 with chunk checksums). Data
//! read sequentially from 1 GiB is compared with a plain blocking sender and receiver (target: at least 1.0).
//!
//! `DWCP_BENCH_EPOLL=1` selects epoll.
mod plain;
mod side;

use anyhow::{Context as _, Result};
use dwcp_benches::blocking_copy::{connections, ends};
use dwcp_benches::measure::Cost;
use dwcp_benches::report::{Report, Variant};
use dwcp_benches::{reference_tools, setting};
use dwcp_engine::LaneEnd;
use side::{Data, Side};

const LANES: &[usize] = &[1, 4, 8, 16];

fn main() -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 4096) << 20;
    let rounds = setting("DWCP_BENCH_ROUNDS", 5);
    let mut variants: Vec<Variant<'_>> = vec![
        ("iperf3 -P 1".to_owned(), Box::new(|| reference_tools::iperf3(1, bytes))),
        ("iperf3 -P 8".to_owned(), Box::new(|| reference_tools::iperf3(8, bytes))),
        (CHECKED.to_owned(), Box::new(|| checked(bytes).map(Some))),
    ];
    for &lanes in LANES {
        let run = move || engine(lanes, Data::Hot, bytes).map(Some);
        variants.push((format!("dwcp hot, {lanes} lanes"), Box::new(run)));
    }
    let hot = Report::run("loopback-hot", rounds, variants)?;
    hot.print();
    for &lanes in LANES {
        let label = format!("dwcp hot, {lanes} lanes");
        println!("{label}: {:.2} of the best iperf3 (target 0.95)", hot.share_of_best(&label, "iperf3"));
    }
    println!("{CHECKED}: {:.2} of the best iperf3", hot.share_of_best(CHECKED, "iperf3"));
    let memory: Vec<u8> =
        (0..WALKED_BYTES / 8).flat_map(|word: u64| word.wrapping_mul(GOLDEN).to_le_bytes()).collect();
    let memory = memory.as_slice();
    let mut variants: Vec<Variant<'_>> =
        vec![("plain, 1 GiB walked".to_owned(), Box::new(move || reference(memory, bytes).map(Some)))];
    for &lanes in LANES {
        let run = move || engine(lanes, Data::Walked(memory), bytes).map(Some);
        variants.push((format!("dwcp walked, {lanes} lanes"), Box::new(run)));
    }
    let walked = Report::run("loopback-walked", rounds, variants)?;
    walked.print();
    for &lanes in LANES {
        let label = format!("dwcp walked, {lanes} lanes");
        println!("{label}: {:.2} of the plain program (target 1.0)", walked.share_of_best(&label, "plain"));
    }
    Ok(())
}

/// Runs two engines, each on its own thread.
fn engine(lanes: usize, data: Data<'_>, bytes: u64) -> Result<Cost> {
    let (near, far) = connections(lanes)?;
    ends(
        bytes,
        move || {
            let mut sender = Side::new(near, LaneEnd::Dialled, data, bytes)?;
            sender.submit();
            sender.run()
        },
        move || Side::new(far, LaneEnd::Accepted, Data::Hot, bytes)?.run(),
    )
}

fn reference(memory: &[u8], bytes: u64) -> Result<Cost> {
    let (mut near, mut far) = connections(1)?;
    let (near, far) = near.pop().zip(far.pop()).context("a connection")?;
    ends(bytes, move || plain::send(near, memory, bytes), move || plain::receive(far))
}

/// Measures a program that only sends, receives and checksums.
fn checked(bytes: u64) -> Result<Cost> {
    let (mut near, mut far) = connections(1)?;
    let (near, far) = near.pop().zip(far.pop()).context("a connection")?;
    ends(bytes, move || plain::send_checked(near, bytes), move || plain::receive_checked(far, bytes))
}

const CHECKED: &str = "plain, hot, with checksums";
const WALKED_BYTES: u64 = 1 << 30;
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
