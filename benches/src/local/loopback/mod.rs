//! `bench loopback`: memory to memory over loopback, with TLS off, CUBIC, and one pinned thread per side. Cache-hot
//! buffers are compared with the better of `iperf3 -P 1` and `-P 8` (target: at least 0.95 with chunk checksums). Data
//! read sequentially from 1 GiB is compared with a plain blocking sender and receiver (target: at least 1.0).
//!
//! `DWCP_BENCH_EPOLL=1` selects epoll.
mod plain;
mod side;

use anyhow::Result;
use dwcp_engine::LaneEnd;
use dwcp_testkit::data::random_bytes;

use self::side::{Data, Side};
use crate::harness::blocking_copy::{connections, ends, over_connection};
use crate::harness::rivals;
use crate::runner::{Runner, Scenario, Stats, at_least, setting};

const LANES: &[usize] = &[1, 4, 8, 16];

pub(super) fn run(runner: &Runner) -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 4096) << 20;
    if runner.selects("hot") {
        let checked = || {
            over_connection(
                bytes,
                |near| plain::send_checked(near, bytes),
                |far| plain::receive_checked(far, bytes),
            )
        };
        let hot = with_rounds("hot", "iperf3", 0.95)
            .rival("iperf3 -P 1", || rivals::iperf3(1, bytes))
            .rival("iperf3 -P 8", || rivals::iperf3(8, bytes))
            .rival("plain, with checksums", checked);
        runner.run(with_engines(hot, Data::Hot, bytes));
    }
    if runner.selects("walked") {
        let memory = random_bytes(WALKED_BYTES, 1);
        let plain = || over_connection(bytes, |near| plain::send(near, &memory, bytes), plain::receive);
        let walked = with_rounds("walked", "plain", 1.0).rival("plain", plain);
        runner.run(with_engines(walked, Data::Walked(&memory), bytes));
    }
    Ok(())
}

fn with_rounds<'a>(name: &str, base: &'static str, floor: f64) -> Scenario<'a> {
    Scenario::new(name).rounds(5).warm_up().speed("speed", "s", base).target(at_least(floor))
}

fn with_engines<'a>(scenario: Scenario<'a>, data: Data<'a>, bytes: u64) -> Scenario<'a> {
    LANES.iter().fold(scenario, |scenario, &lanes| {
        scenario.own(&format!("dwcp, {lanes} lanes"), move || engine(lanes, data, bytes))
    })
}

/// Runs two engines, each on its own thread.
fn engine(lanes: usize, data: Data<'_>, bytes: u64) -> Result<Stats> {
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

const WALKED_BYTES: usize = 1 << 30;
