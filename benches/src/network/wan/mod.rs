//! `bench wan`: goodput over emulated WAN links. It compares DWCP's defaults with iperf3 (CUBIC and BBR, 1 to 32
//! streams, tuned buffers), the rsync daemon, rclone, aria2 and scp. There are four kinds of rows:
//! - `stream`: ten seconds of one large object.
//! - `file`: one 200 MB file between connected nodes.
//! - `tree`: 10,000 files of 4 KiB, incompressible or text.
//! - `fair`: the throughput of a plain CUBIC connection that starts three seconds after the named flow.
//!
//! Results are fractions of the link rate, so the rows of one run are comparable. If the emulator fell behind during a
//! row, that row is marked void.
//!
//! Arguments select the rows whose label contains all of them. `DWCP_BENCH_SECONDS` sets the length of a stream, and
//! `DWCP_BENCH_ROUNDS` the number of interleaved `fair` rounds. `DWCP_BENCH_SLOW=1` adds the other links of `file`, scp,
//! and the rivals with CUBIC or other numbers of streams, which takes about half an hour.
mod ours;
mod rivals;
mod samples;

use std::path::{Path, PathBuf};
use std::thread::sleep;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_wan::Emulator;

use self::samples::Sample;
use crate::harness::competing_flow::{CompetingFlow, HEAD_START, MEASURED_TIME, late_flow};
use crate::harness::link::{self, Counted, FIRST, SECOND};
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, setting};

/// A symmetric link with a buffer of one BDP.
struct Link {
    name: &'static str,
    mbit_per_s: u64,
    /// The one-way delay, and the most that is added to it.
    delay_ms: u64,
    jitter_ms: u64,
    loss_percent: f64,
}

const LONG: Link =
    Link { name: "1 Gbit/s 100 ms 0%", mbit_per_s: 1000, delay_ms: 50, jitter_ms: 0, loss_percent: 0.0 };
const SHARED: Link = Link { name: "100 Mbit/s 80 ms 0%", mbit_per_s: 100, delay_ms: 40, ..LONG };
const LOSSY: Link = Link { name: "1 Gbit/s 100 ms 1%", loss_percent: 1.0, ..LONG };
const LINKS: [Link; 6] = [
    Link { name: "1 Gbit/s 20 ms 0%", delay_ms: 10, ..LONG },
    LONG,
    Link { name: "1 Gbit/s 100 ms 0.1%", loss_percent: 0.1, ..LONG },
    LOSSY,
    Link { name: "100 Mbit/s 200 ms 2%", delay_ms: 100, loss_percent: 2.0, ..SHARED },
    // As on a radio link, the one-way delay varies between 20 and 40 ms.
    Link { name: "100 Mbit/s 40-80 ms 0.1%", delay_ms: 20, jitter_ms: 20, loss_percent: 0.1, ..SHARED },
];

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Stream,
    File,
    Tree,
    /// Compressible files taken from this machine.
    Texts,
    Fair,
}

#[derive(Clone, Copy, PartialEq)]
enum Tool {
    /// DWCP with default settings, between nodes that have already transferred something.
    Dwcp,
    /// DWCP between nodes that have never connected.
    Cold,
    /// DWCP with one file as large as the tree.
    Packed,
    /// A plain connection like the measured one.
    Connection,
    Iperf3(u16, Hosts),
    Copier(&'static str, Hosts),
}

/// The settings of both ends for a rival.
#[derive(Clone, Copy, PartialEq)]
struct Hosts {
    congestion: &'static str,
    is_tuned: bool,
}

const BBR: Hosts = Hosts { congestion: "bbr", is_tuned: false };
const TUNED_BBR: Hosts = Hosts { congestion: "bbr", is_tuned: true };
const TUNED_CUBIC: Hosts = Hosts { congestion: "cubic", is_tuned: true };

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let bench = &Bench { seconds: setting("DWCP_BENCH_SECONDS", 10).clamp(3, 600), scratch: Scratch::new()? };
    let is_thorough = setting("DWCP_BENCH_SLOW", 0) == 1;
    let kinds = [
        ("stream", Kind::Stream, &LINKS[..]),
        ("file", Kind::File, if is_thorough { &LINKS } else { &[LONG, LOSSY] }),
        ("tree", Kind::Tree, &[LONG]),
        ("tree of texts", Kind::Texts, &[LONG]),
        ("fair", Kind::Fair, &[SHARED]),
    ];
    for (title, kind, links) in kinds {
        runner.table(&format!("`{title}`"));
        for link in links {
            let mut scenario =
                Scenario::new(link.name).ratio("share / best rival", "share", Scenario::RIVALS);
            if kind == Kind::Fair {
                scenario = scenario.rounds(3).target(at_least(1.0));
            }
            for tool in kind.tools().into_iter().filter(|tool| is_thorough || !tool.is_optional()) {
                let label = tool.label();
                if !runner.selects(&format!("{title}, {}, {label}", link.name)) {
                    continue;
                }
                let measure = move |build: &Build| bench.measure(build, link, kind, tool);
                scenario = match tool {
                    Tool::Dwcp | Tool::Cold | Tool::Packed => scenario.dwcp(&label, measure),
                    Tool::Connection | Tool::Iperf3(..) | Tool::Copier(..) => {
                        scenario.rival(&label, move || measure(&runner.build))
                    }
                };
            }
            runner.run(scenario);
        }
    }
    Ok(())
}

impl Kind {
    fn tools(self) -> Vec<Tool> {
        let rsync = Tool::Copier("rsync", BBR);
        let iperf3 = |hosts| [1, 8, 32].map(|streams| Tool::Iperf3(streams, hosts));
        let copiers = |hosts| ["rsync", "rclone", "aria2", "scp"].map(|name| Tool::Copier(name, hosts));
        match self {
            Self::Stream => [
                &[Tool::Dwcp, Tool::Cold][..],
                &iperf3(TUNED_CUBIC),
                &iperf3(TUNED_BBR),
                &[Tool::Iperf3(1, BBR), rsync],
            ]
            .concat(),
            Self::File => {
                [&[Tool::Dwcp][..], &copiers(BBR), &copiers(TUNED_BBR), &copiers(TUNED_CUBIC)].concat()
            }
            Self::Tree => vec![Tool::Dwcp, Tool::Packed, rsync],
            Self::Texts => vec![Tool::Dwcp, rsync, Tool::Copier("rsync -z", BBR)],
            Self::Fair => vec![Tool::Connection, Tool::Dwcp],
        }
    }
}

impl Tool {
    /// Whether the row runs only with `DWCP_BENCH_SLOW=1`.
    fn is_optional(self) -> bool {
        match self {
            Self::Iperf3(streams, hosts) => streams != 8 || hosts != TUNED_BBR,
            Self::Copier(name, hosts) => name == "scp" || hosts == TUNED_CUBIC,
            Self::Dwcp | Self::Cold | Self::Packed | Self::Connection => false,
        }
    }

    fn label(self) -> String {
        let on = |hosts: Hosts| {
            format!("{}, {}", hosts.congestion, if hosts.is_tuned { "tuned" } else { "untuned" })
        };
        match self {
            Self::Dwcp => "dwcp".to_owned(),
            Self::Cold => "dwcp, cold".to_owned(),
            Self::Packed => "dwcp, as one object".to_owned(),
            Self::Connection => "another connection".to_owned(),
            Self::Iperf3(streams, hosts) => format!("iperf3 -P{streams}, {}", on(hosts)),
            Self::Copier(name, hosts) => format!("{name}, {}", on(hosts)),
        }
    }
}

impl Link {
    fn bytes_per_s(&self) -> u64 {
        self.mbit_per_s * 125_000
    }
}

impl Hosts {
    /// The route sets the congestion control for programs that do not select one (`congctl` in ip-route(8)).
    fn apply(self, wan: &Emulator) -> Result<()> {
        for (end, peer) in [(wan.first(), SECOND), (wan.second(), FIRST)] {
            end.ip(&format!("route change {peer} dev wan0 congctl {}", self.congestion))?;
        }
        if self.is_tuned { link::allow_large_buffers(wan) } else { Ok(()) }
    }
}

struct Bench {
    seconds: u64,
    scratch: Scratch,
}

impl Bench {
    fn measure(&self, build: &Build, link: &Link, kind: Kind, tool: Tool) -> Result<Stats> {
        let bytes = match kind {
            // These files are larger than what the link can carry in the time.
            Kind::Stream => link.bytes_per_s() * (self.seconds + 1),
            Kind::Fair => link.bytes_per_s() * ((HEAD_START + MEASURED_TIME).as_secs() + 1),
            Kind::File => FILE_BYTES,
            Kind::Tree | Kind::Texts => TREE_FILES * TREE_FILE_BYTES,
        };
        let source = &self.source(if tool == Tool::Packed { Kind::File } else { kind }, bytes)?;
        let Link { mbit_per_s, delay_ms, jitter_ms, loss_percent, .. } = link;
        let spec =
            format!("rate={mbit_per_s}mbit,delay={delay_ms}ms,jitter={jitter_ms}ms,loss={loss_percent}%");
        link::on_link(&spec, |wan| {
            if let Tool::Iperf3(_, hosts) | Tool::Copier(_, hosts) = tool {
                hosts.apply(wan)?;
            }
            let counted = match (kind, tool) {
                (Kind::Fair, _) => self.fair(build, wan, tool, source)?,
                (_, Tool::Iperf3(streams, hosts)) => {
                    rivals::iperf3(wan, self.seconds, streams, hosts.congestion)?
                }
                (Kind::Stream, Tool::Copier(..)) => {
                    rivals::rsync_for(wan, &self.scratch, source, self.seconds)?
                }
                (_, Tool::Copier(name, _)) => rivals::copy(name, wan, &self.scratch, source, bytes)?,
                (Kind::Stream, _) => {
                    ours::stream(wan, &mut self.pair(build, wan, tool)?, source, self.seconds)?
                }
                _ => ours::send(wan, &mut self.pair(build, wan, tool)?, source, bytes)?,
            };
            Ok(samples::stats(link, &counted))
        })
    }

    fn pair(&self, build: &Build, wan: &Emulator, tool: Tool) -> Result<Pair> {
        let mut pair = Pair::across(build, &self.scratch, wan)?;
        if tool != Tool::Cold {
            ours::warm_up(&mut pair, &self.scratch.file("warm", WARM_BYTES)?)?;
        }
        Ok(pair)
    }

    /// Measures a plain connection that starts while `tool` saturates the link.
    fn fair(&self, build: &Build, wan: &Emulator, tool: Tool, source: &Path) -> Result<Counted<Vec<Sample>>> {
        Hosts { congestion: "cubic", is_tuned: false }.apply(wan)?;
        let address = Emulator::ADDRESSES[1];
        let measure = || {
            sleep(HEAD_START);
            link::count(wan, || Ok(vec![late_flow(wan.first(), wan.second(), address)?]))
        };
        if tool == Tool::Connection {
            let first = CompetingFlow::begin(wan.first(), wan.second(), address, HEAD_START + MEASURED_TIME)?;
            let counted = measure()?;
            return first.end().map(|_| counted);
        }
        let mut pair = self.pair(build, wan, Tool::Cold)?;
        pair.begin(source)?;
        let counted = measure()?;
        ensure!(pair.bytes_written()? > 0, "the DWCP transfer made no progress");
        Ok(counted)
    }

    /// Returns the last source if it fits. Otherwise this replaces it, and reserves the memory for its copies.
    fn source(&self, kind: Kind, bytes: u64) -> Result<PathBuf> {
        let name = format!("source/{}-{bytes}", kind as u8);
        let path = self.scratch.path().join(&name);
        if !path.exists() {
            self.scratch.fresh("source")?;
            self.scratch.keep_free(2 * (bytes.max(FILE_BYTES) + WARM_BYTES))?;
            match kind {
                Kind::Stream | Kind::File | Kind::Fair => self.scratch.file(&name, bytes)?,
                Kind::Tree => self.scratch.equal_files(&name, TREE_FILES, TREE_FILE_BYTES)?,
                Kind::Texts => self.scratch.equal_real_files(&name, TREE_FILES, TREE_FILE_BYTES)?,
            };
        }
        Ok(path)
    }
}

const FILE_BYTES: u64 = 200_000_000;
/// Enough for every lane to carry some data.
const WARM_BYTES: u64 = 40_000_000;
const TREE_FILES: u64 = 10_000;
const TREE_FILE_BYTES: u64 = 4 << 10;
