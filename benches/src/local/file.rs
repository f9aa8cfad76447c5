//! `bench file`: sends one large file from tmpfs to tmpfs on the other node, and compares both sides' total CPU time
//! with `iperf3 -P 1` for the same bytes, `cp` and the rsync daemon. Targets: at most 2.2 times iperf3 in plaintext and
//! 3.2 encrypted; a wall time no longer than that of `cp`, and at most a third of rsync's. The *plain program* row
//! shows the remaining headroom: it only reads, sends, receives and writes, with a checksum on both sides. The
//! *spliced* row shows the gain from minimal copying: its bytes stay in the kernel and are not checked.
use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use crate::harness::dataplane::Cipher::{self, Plaintext, Tls};
use crate::harness::dataplane::PairOptions;
use crate::harness::pair::Pair;
use crate::harness::{blocking_copy, rivals};
use crate::runner::{Runner, Scenario, setting};

/// The cipher, the lanes and the workers.
const SETTINGS: [(Cipher, u16, u16); 8] = [
    (Plaintext, 1, 1),
    (Plaintext, 2, 1),
    (Plaintext, 4, 1),
    (Plaintext, 8, 1),
    (Plaintext, 4, 2),
    (Tls, 1, 1),
    (Tls, 4, 1),
    (Tls, 4, 2),
];

pub(super) fn run(runner: &Runner) -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 2048) << 20;
    let scratch = &Scratch::new()?;
    let source = &scratch.file("source", bytes)?;
    scratch.keep_free(2 * bytes + (512 << 20))?;
    let destination = || scratch.fresh("to").and_then(|to| scratch.warm_free(bytes).map(|()| to));
    let mut scenario = Scenario::new(format!("{} MiB", bytes >> 20))
        .rounds(3)
        .warm_up()
        .rival("iperf3 -P 1", || rivals::iperf3(1, bytes))
        .rival("cp", || rivals::cp(source, &destination()?, bytes))
        .rival("plain program", || blocking_copy::copy(source, &destination()?, bytes))
        .rival("spliced", || blocking_copy::splice_copy(source, &destination()?, bytes))
        .rival("rsync daemon", || rivals::rsync(source, &destination()?, bytes))
        .ratio("time / iperf3", "s", "iperf3")
        .ratio("CPU / iperf3", "CPU s", "iperf3");
    for (cipher, lanes, workers) in SETTINGS {
        let options = PairOptions::short_path(cipher, lanes, workers);
        if runner.selects(&options.label()) {
            scenario = scenario
                .dwcp(&options.label(), move |build| Pair::measure_file(build, scratch, options, source));
        }
    }
    runner.run(scenario);
    Ok(())
}
