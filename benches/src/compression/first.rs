//! `bench first`: sends the objects of the data set for the first time over an emulated 200 Mbit/s, 50 ms link
//! between connected nodes, timed from submission to completion. It compares the default adaptive codec selection with
//! each fixed codec. An argument selects the objects whose name contains it. It then sends incompressible data over 1
//! Gbit/s and 20 ms, and compares that with compression turned off.
//!
//! Targets: at most 1.05 times the time of the best fixed codec; 75 % of the bytes saved, including all headers;
//! incompressible data at 0.97 of the rate without compression.
use std::fs;
use std::path::Path;

use anyhow::Result;
use dwcp_abi::ipc::Transport;
use dwcp_testkit::bench::Scratch;

use crate::harness::dataplane::{PairOptions, defaults};
use crate::harness::link;
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, at_least};

/// `Transport::codec` and its level.
const FIXED: [(&str, u8, u8); 7] = [
    ("none", 0, 0),
    ("lz4", 1, 0),
    ("snappy", 2, 0),
    ("zstd 1", 3, 1),
    ("zstd 3", 3, 3),
    ("zstd 6", 3, 6),
    ("zstd 9", 3, 9),
];

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let scratch = Scratch::new()?;
    let warm = scratch.file("warm", 4_000_000)?;
    let send = |build: &Build, spec, transport, source: &Path, bytes| {
        link::on_link(spec, |wan| {
            let mut pair =
                Pair::across_with(build, &scratch, wan, PairOptions { transport, ..PairOptions::default() })?;
            pair.send(&warm)?;
            let counted = link::count(wan, || pair.send(source))?;
            Ok(counted
                .result
                .stats(bytes)
                .and("% saved", 100.0 - 100.0 * counted.there.bytes as f64 / bytes as f64))
        })
    };

    let source = scratch.fresh("source")?;
    let mut bytes = 0;
    for (name, content) in super::objects(runner)? {
        fs::write(source.join(name), &content)?;
        bytes += content.len() as u64;
    }
    let send_set =
        |build: &Build, transport| send(build, "rate=200mbit,delay=25ms", transport, &source, bytes);
    let mut scenario = Scenario::new("the data set").dwcp("chosen", |build| send_set(build, defaults()));
    for (name, codec, codec_level) in FIXED {
        let transport = Transport { codec, codec_level, codec_adaptive: false, ..defaults() };
        scenario = scenario.own(&format!("fixed: {name}"), move || send_set(&runner.build, transport));
    }
    runner.run(
        scenario.rounds(3).warm_up().speed("speed / best fixed", "s", "fixed").target(at_least(1.0 / 1.05)),
    );

    if runner.words.is_empty() {
        let noise = scratch.file("noise", INCOMPRESSIBLE_BYTES)?;
        let send_noise =
            |build: &Build, transport| send(build, link::GIGABIT, transport, &noise, INCOMPRESSIBLE_BYTES);
        let scenario = Scenario::new("noise")
            .dwcp("chosen", |build| send_noise(build, defaults()))
            .own("fixed: none", || send_noise(&runner.build, Transport { codec: 0, ..defaults() }));
        runner.run(
            scenario.rounds(3).warm_up().speed("speed / best fixed", "s", "fixed").target(at_least(0.97)),
        );
    }
    Ok(())
}

const INCOMPRESSIBLE_BYTES: u64 = 250_000_000;
