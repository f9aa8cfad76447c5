//! `lab`: times one file transfer between two default dataplanes, from submission to completion. A netem router between
//! them adds delay, loss and a rate limit, and the hosts default to CUBIC with untuned buffers. `cargo xtask lab` runs
//! it in a VM whose clock counts instructions, so the results do not depend on machine load.
//!
//! Arguments are links, written `RATE,RTT,LOSS` in Mbit/s, ms and per cent (`100,80,0.1`); the default is [`LINKS`].
//! - `--gate` fails if a result is below its target. On lossy links, where results are random, it fails only if one of
//!   two more runs also misses.
//! - `--bytes N` sets the file size.
//! - `--first` skips the second transfer.
//! - `--beside` measures fairness instead. A plain TCP connection starts three seconds after another flow, which is a
//!   second plain connection in one run and a DWCP transfer in another.
//! - `--pacing` compares the methods of [`pacing`] on links of its own.
mod pacing;
mod topology;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_wan::Namespace;

use self::topology::SECOND;
use crate::harness::competing_flow::{CompetingFlow, HEAD_START, MEASURED_TIME, late_flow};
use crate::harness::dataplane::PairOptions;
use crate::harness::link::resent_percent;
use crate::harness::measure::CpuTicks;
use crate::harness::pair::Pair;
use crate::runner::{Runner, Scenario, at_least, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    if let Some((first, names)) = runner.words.split_first()
        && first == "--pacing"
    {
        return pacing::run(runner, names);
    }
    let options = Options::parse(runner.words.iter().cloned())?;
    runner.table("Links in Mbit/s, ms and per cent");
    let mut missed = Vec::new();
    for link in &options.links {
        let is_missed = if options.is_competing {
            is_unfair(runner, link)
        } else {
            let misses = || misses(runner, link, &options);
            // Without loss the result is not random, so it is not retried.
            let is_certain = link.loss_percent == 0.0;
            misses()? && options.is_gate && (is_certain || misses()? || misses()?)
        };
        missed.extend(is_missed.then(|| link.to_string()));
    }
    ensure!(!options.is_gate || missed.is_empty(), "the target is missed on {}", missed.join(" and "));
    Ok(())
}

struct Options {
    links: Vec<LinkSettings>,
    bytes: u64,
    is_gate: bool,
    is_competing: bool,
    transfers: &'static [&'static str],
}

impl Options {
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Self> {
        let (links, transfers) = (Vec::new(), &TRANSFERS[..]);
        let mut options = Self { links, bytes: 60_000_000, is_gate: false, is_competing: false, transfers };
        while let Some(word) = words.next() {
            match word.as_str() {
                "--gate" => options.is_gate = true,
                "--beside" => options.is_competing = true,
                "--first" => options.transfers = &TRANSFERS[..1],
                "--bytes" => options.bytes = words.next().context("--bytes needs a number")?.parse()?,
                word => options.links.push(LinkSettings::parse(word)?),
            }
        }
        if options.links.is_empty() {
            options.links = LINKS.into();
        }
        Ok(options)
    }
}

/// The parameters of the forward direction. The reverse direction has the same delay, but no loss or rate limit.
#[derive(Debug, Clone, Copy)]
struct LinkSettings {
    mbit_per_s: f64,
    rtt_ms: f64,
    loss_percent: f64,
}

/// A single connection with the host's default, CUBIC, reaches a utilisation of 0.90, 0.20 and 0.02 on these links.
const LINKS: [LinkSettings; 3] = [
    LinkSettings { mbit_per_s: 100.0, rtt_ms: 80.0, loss_percent: 0.0 },
    LinkSettings { mbit_per_s: 100.0, rtt_ms: 80.0, loss_percent: 0.1 },
    LinkSettings { mbit_per_s: 100.0, rtt_ms: 80.0, loss_percent: 1.0 },
];

impl LinkSettings {
    fn parse(word: &str) -> Result<Self> {
        let numbers: Vec<f64> = word.split(',').map(str::parse).collect::<Result<_, _>>().context(USAGE)?;
        let [mbit_per_s, rtt_ms, loss_percent] = numbers[..] else { bail!(USAGE) };
        ensure!(mbit_per_s > 0.0 && rtt_ms > 0.0 && (0.0..100.0).contains(&loss_percent), USAGE);
        Ok(Self { mbit_per_s, rtt_ms, loss_percent })
    }

    /// Target fraction of the link rate, from submission to completion.
    fn target(&self) -> f64 {
        if self.loss_percent == 0.0 { 0.85 } else { 0.8 }
    }

    /// netem's limit, which covers packets in flight and queued: 2.25 BDPs, and at least 100 packets more than the BDP.
    fn queue_packets(&self) -> u64 {
        let bdp_packets = self.mbit_per_s * 1e6 / 8.0 * self.rtt_ms / 1e3 / 1500.0;
        (bdp_packets * 2.25).max(bdp_packets + 100.0) as u64
    }
}

impl std::fmt::Display for LinkSettings {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{},{},{}", self.mbit_per_s, self.rtt_ms, self.loss_percent)
    }
}

const USAGE: &str = "a link is RATE,RTT,LOSS: Mbit/s, ms and per cent, for example 100,80,0.1";

/// The first transfer between two new nodes, and another a second later.
const TRANSFERS: [&str; 2] = ["first", "next"];

/// Whether a transfer over this link is below its target, which includes the lane setup of a first transfer.
fn misses(runner: &Runner, link: &LinkSettings, options: &Options) -> Result<bool> {
    let scratch = Scratch::new()?;
    let (sender, _router, receiver) = build_topology(link)?;
    let mut pair = start_pair(runner, &scratch, [&sender, &receiver])?;
    let mut is_missed = false;
    for (pause_s, name) in (0..).zip(options.transfers) {
        sleep(Duration::from_secs(pause_s));
        let source = scratch.file(name, options.bytes)?;
        let tcp = sender.tcp_totals()?;
        let ticks = CpuTicks::read()?;
        let seconds = pair.send(&source)?.wall_s;
        let share = options.bytes as f64 * 8e-6 / seconds / link.mbit_per_s;
        let stats = stat("s", seconds)
            .and("share", share)
            .target(at_least(link.target()))
            .and("% resent", resent_percent(&sender, Some(tcp))?)
            .and("busy", CpuTicks::read()?.busy_since(&ticks));
        pair.verify(&source)?;
        runner.record(&format!("{link} {name}"), stats);
        is_missed |= share < link.target();
    }
    Ok(is_missed)
}

/// Whether a plain connection gets less beside an earlier transfer than beside an earlier plain connection.
fn is_unfair(runner: &Runner, link: &LinkSettings) -> bool {
    let rate = |(bytes, seconds): (u64, f64)| stat("Mbit/s", bytes as f64 * 8e-6 / seconds);
    let beside_connection = || {
        let (sender, _router, receiver) = build_topology(link)?;
        let first = CompetingFlow::begin(&sender, &receiver, SECOND, HEAD_START + MEASURED_TIME)?;
        sleep(HEAD_START);
        let second = late_flow(&sender, &receiver, SECOND)?;
        first.end().map(|_| rate(second))
    };
    let beside_dwcp = || {
        let scratch = Scratch::new()?;
        let (sender, _router, receiver) = build_topology(link)?;
        let mut pair = start_pair(runner, &scratch, [&sender, &receiver])?;
        let bytes = link.mbit_per_s * 1e6 / 8.0 * (HEAD_START + MEASURED_TIME).as_secs_f64();
        pair.begin(&scratch.file("large", bytes as u64)?)?;
        sleep(HEAD_START);
        let before = pair.bytes_written()?;
        let stats = rate(late_flow(&sender, &receiver, SECOND)?);
        Ok(stats.and(
            "dwcp's Mbit/s",
            (pair.bytes_written()? - before) as f64 * 8e-6 / MEASURED_TIME.as_secs_f64(),
        ))
    };
    let target = at_least(1.0);
    let scenario = Scenario::new(link.to_string())
        .rival("beside a connection", beside_connection)
        .own("beside dwcp", beside_dwcp);
    let outcome = runner.run(scenario.ratio("ratio", "Mbit/s", Scenario::RIVALS).target(target));
    !target.is_met_by(outcome.value("beside dwcp", "ratio"))
}

fn start_pair(runner: &Runner, scratch: &Scratch, ends: [&Namespace; 2]) -> Result<Pair> {
    Pair::start(&runner.build, scratch, Some(ends), &format!("{SECOND}:9000"), PairOptions::default())
}

fn build_topology(link: &LinkSettings) -> Result<(Namespace, Namespace, Namespace)> {
    let delay = link.rtt_ms / 2.0;
    let loss = if link.loss_percent > 0.0 { format!(" loss {}%", link.loss_percent) } else { String::new() };
    let there =
        format!("netem delay {delay}ms rate {}mbit limit {}{loss}", link.mbit_per_s, link.queue_packets());
    topology::build(&there, delay)
}
