//! Runs one sender over a new copy of a link, and samples what the receiver's sockets take in order.
use std::collections::HashMap;
use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_ratesim::links::Link;
use dwcp_sys::socket::set_congestion_control;
use dwcp_testkit::bench::Scratch;
use dwcp_wan::{Emulator, LinkSpec};

use super::echo;
use crate::harness::link::resent_percent;
use crate::harness::pair::Pair;
use crate::runner::statistics::median;
use crate::runner::{Build, Stats, stat};

#[derive(Clone, Copy)]
pub(crate) enum Tool<'a> {
    /// Two new dataplanes, which send this file.
    Dwcp(&'a Build, &'a Scratch, &'a Path),
    Tcp(&'static str),
}

/// The measurements of one run. Each point begins with the seconds since the sender started.
pub(crate) struct Run {
    /// The Mbit/s of the step that ends at each time.
    pub(crate) goodput: Vec<(f64, f64)>,
    pub(crate) rtts_ms: Vec<(f64, f64)>,
    pub(crate) resent_percent: f64,
    pub(crate) void: Option<String>,
}

impl Run {
    pub(crate) fn stats(&self) -> Stats {
        stat("Mbit/s", self.goodput.iter().map(|&(_, rate)| rate).sum::<f64>() / self.goodput.len() as f64)
            .and("median RTT ms", median(self.rtts_ms.iter().map(|&(_, rtt_ms)| rtt_ms).collect()))
            .and("% resent", self.resent_percent)
            .void(self.void.clone())
    }
}

pub(crate) fn run(link: &Link, tool: Tool<'_>, seconds: f64) -> Result<Run> {
    let (there, back) = (link.there.clone(), link.back.clone());
    let wan = Emulator::start(&LinkSpec { there, back, ..LinkSpec::both_ways("")? })?;
    let start = Instant::now() + Duration::from_secs_f64(START_S);
    let end = start + Duration::from_secs_f64(seconds);
    let await_start =
        || start.checked_duration_since(Instant::now()).map(sleep).context("the set-up was too slow");
    let (goodput, rtts_ms) = std::thread::scope(|scope| -> Result<_> {
        let rtts = scope.spawn(|| echo::rtts_ms(&wan, start, end));
        let goodput = match tool {
            Tool::Dwcp(build, scratch, source) => {
                let mut pair = Pair::across(build, scratch, &wan)?;
                await_start()?;
                pair.begin(source)?;
                sample(&wan, start, seconds)?
            }
            Tool::Tcp(congestion) => {
                let listener = wan.second().run(|| TcpListener::bind((Emulator::ADDRESSES[1], 0)))?;
                await_start()?;
                let sender = wan.first().run(|| TcpStream::connect(listener.local_addr()?))?;
                set_congestion_control(&sender, congestion)?;
                let (receiver, _) = listener.accept()?;
                stream(&sender, &receiver, || sample(&wan, start, seconds))?
            }
        };
        Ok((goodput, rtts.join().ok().context("the probes have panicked")??))
    })?;
    Ok(Run { goodput, rtts_ms, resent_percent: resent_percent(wan.first(), None)?, void: wan.stop()?.void() })
}

/// Keeps a connection full while `work` runs.
fn stream<T>(
    mut sender: &TcpStream,
    mut receiver: &TcpStream,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let ends = [sender, receiver];
    std::thread::scope(|scope| {
        scope.spawn(move || while sender.write_all(&[0; 1 << 16]).is_ok() {});
        scope.spawn(move || std::io::copy(&mut receiver, &mut std::io::sink()));
        let result = work();
        // This ends both threads. The first end may already have reset the second.
        ends.iter().for_each(|end| end.shutdown(std::net::Shutdown::Both).unwrap_or_default());
        result
    })
}

/// Returns the goodput of each step.
fn sample(wan: &Emulator, start: Instant, seconds: f64) -> Result<Vec<(f64, f64)>> {
    // A lane that has closed keeps its last count.
    let mut received: HashMap<String, u64> = HashMap::new();
    let mut goodput = Vec::new();
    for at_s in (1..=(seconds / STEP_S) as u32).map(|step| f64::from(step) * STEP_S) {
        let before: u64 = received.values().sum();
        sleep((start + Duration::from_secs_f64(at_s)).saturating_duration_since(Instant::now()));
        let listing = wan.second().run(|| Command::new("ss").arg("-tinOH").output())?;
        ensure!(listing.status.success(), "ss: {}", listing.status);
        received.extend(String::from_utf8_lossy(&listing.stdout).lines().filter_map(received_bytes));
        goodput.push((at_s, (received.values().sum::<u64>() - before) as f64 * 8e-6 / STEP_S));
    }
    Ok(goodput)
}

/// The peer's address and the bytes received, from a line of ss(8).
fn received_bytes(line: &str) -> Option<(String, u64)> {
    let bytes = line.split_whitespace().find_map(|field| field.strip_prefix("bytes_received:"))?;
    Some((line.split_whitespace().nth(4)?.to_owned(), bytes.parse().ok()?))
}

/// The time on the link at which every sender starts. The nodes start before it.
pub(crate) const START_S: f64 = 3.0;
pub(crate) const STEP_S: f64 = 0.5;
