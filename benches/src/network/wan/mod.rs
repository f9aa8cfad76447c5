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
//! `DWCP_BENCH_ROUNDS` the number of interleaved `fair` rounds.
mod fair;
mod ours;
mod reference_tools;
mod row;
mod samples;
mod ssh;

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use dwcp_benches::emulated_link::{
    Congestion, EmulatedLink, LINK_FOR_TREES, LINKS, LinkProfile, SHARED_LINK, Tuning,
};
use dwcp_benches::measure::median;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::unavailable;
use reference_tools::Copier;
use row::{Outcome, Row, print_header};

fn main() -> Result<()> {
    if let Some(reason) = unavailable() {
        println!("bench wan: skipped: {reason}");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let scratch = Scratch::new()?;
    let mut bench =
        Bench { seconds: setting("DWCP_BENCH_SECONDS", 10).clamp(3, 600), scratch, rows: Vec::new() };
    let all = all_rows();
    let selected: Vec<_> =
        all.iter().filter(|spec| words.iter().all(|word| spec.label().contains(word))).collect();
    if selected.is_empty() {
        let labels: Vec<String> = all.iter().map(RowSpec::label).collect();
        bail!("no row matches {words:?}; the rows are:\n{}", labels.join("\n"));
    }
    // Reserve memory for both the source and the received copy.
    let is_long = |spec: &&RowSpec| matches!(spec.kind, Kind::Stream);
    let most = if selected.iter().any(is_long) { GBIT_BYTES_PER_S * (bench.seconds + 1) } else { FILE_BYTES };
    bench.scratch.keep_free(2 * (most + WARM_BYTES))?;
    print_header();
    for spec in selected {
        bench.run(spec)?;
    }
    println!(
        "one run, load {}; shares are of the link's rate, of which TCP can carry 0.965 x (1 - loss)",
        load()
    );
    let (in_time, streams) = bench.ramped_up_in_time();
    if streams > 0 {
        println!(
            "{in_time} of {streams} dwcp streams at 90 % of the final rate after 10 round trips + 2 s (target: all)"
        );
    }
    let left = bench.relative_share();
    if !left.is_nan() {
        println!(
            "beside dwcp a connection gets {left:.2} of what it gets beside another (target: at least 1)"
        );
    }
    let rows: Vec<_> = bench.rows.iter().map(Row::json).collect();
    println!("{}", serde_json::json!({ "bench": "wan", "seconds": bench.seconds, "rows": rows }));
    Ok(())
}

struct Bench {
    seconds: u64,
    scratch: Scratch,
    rows: Vec<Row>,
}

/// A row before it is measured.
#[derive(Debug, Clone, Copy)]
struct RowSpec {
    link: &'static LinkProfile,
    kind: Kind,
    tool: Tool,
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Stream,
    File,
    Tree,
    /// Compressible files taken from this machine.
    RealTree,
    Fair,
}

#[derive(Debug, Clone, Copy)]
enum Tool {
    Iperf3(u16, Congestion, Tuning),
    /// DWCP with default settings, between nodes that have already transferred something.
    Ours,
    /// DWCP between nodes that have never connected.
    OursCold,
    /// DWCP with one file as large as the tree.
    OursPacked,
    /// A plain connection like the measured one.
    Connection,
    Other(Copier, Congestion, Tuning),
}

impl RowSpec {
    fn label(&self) -> String {
        let kind = match self.kind {
            Kind::Stream => "stream",
            Kind::File => "file",
            Kind::Tree => "tree",
            Kind::RealTree => "tree of texts",
            Kind::Fair => "fair",
        };
        let tool = match self.tool {
            Tool::Iperf3(streams, congestion, tuning) => format!("iperf3 -P{streams}, {congestion}{tuning}"),
            Tool::Ours => "dwcp".to_owned(),
            Tool::OursCold => "dwcp at first".to_owned(),
            Tool::OursPacked => "dwcp, one file".to_owned(),
            Tool::Connection => "another connection".to_owned(),
            Tool::Other(copier, congestion, tuning) => format!("{copier}, {congestion}{tuning}"),
        };
        format!("{kind}, {}, {tool}", self.link.name)
    }
}

fn all_rows() -> Vec<RowSpec> {
    use Congestion::{Bbr, Cubic};
    let mut all = Vec::new();
    for link in LINKS {
        let stream = |tool| RowSpec { link, kind: Kind::Stream, tool };
        all.extend([Tool::Ours, Tool::OursCold].map(stream));
        for congestion in [Cubic, Bbr] {
            let streams = [1, 8, 32];
            all.extend(streams.map(|count| stream(Tool::Iperf3(count, congestion, Tuning::LargeBuffers))));
        }
        all.push(stream(Tool::Iperf3(1, Bbr, Tuning::None)));
        all.push(stream(Tool::Other(Copier::Rsync, Bbr, Tuning::None)));
    }
    for link in LINKS {
        let file = |tool| RowSpec { link, kind: Kind::File, tool };
        all.push(file(Tool::Ours));
        for (congestion, tuning) in
            [(Bbr, Tuning::None), (Bbr, Tuning::LargeBuffers), (Cubic, Tuning::LargeBuffers)]
        {
            all.extend(Copier::ALL.map(|copier| file(Tool::Other(copier, congestion, tuning))));
        }
    }
    let tools = [Tool::Ours, Tool::OursPacked, Tool::Other(Copier::Rsync, Bbr, Tuning::None)];
    all.extend(tools.map(|tool| RowSpec { link: LINK_FOR_TREES, kind: Kind::Tree, tool }));
    let tools = [
        Tool::Ours,
        Tool::Other(Copier::Rsync, Bbr, Tuning::None),
        Tool::Other(Copier::RsyncCompressing, Bbr, Tuning::None),
    ];
    all.extend(tools.map(|tool| RowSpec { link: LINK_FOR_TREES, kind: Kind::RealTree, tool }));
    for _ in 0..setting("DWCP_BENCH_ROUNDS", 3) {
        all.extend([Tool::Connection, Tool::Ours].map(fairness_row));
    }
    all
}

/// A fairness row, in which a plain connection competes with `tool`.
fn fairness_row(tool: Tool) -> RowSpec {
    RowSpec { link: &SHARED_LINK, kind: Kind::Fair, tool }
}

impl Bench {
    /// Measures a row on a new link, so that no state carries over.
    fn run(&mut self, spec: &RowSpec) -> Result<()> {
        let wan = EmulatedLink::create(spec.link)?;
        let outcome = match spec.kind {
            Kind::Stream => self.stream(&wan, spec.tool),
            Kind::File => self.file(&wan, spec.tool),
            Kind::Tree => self.tree(&wan, spec.tool, &self.small_files()?),
            Kind::RealTree => self.tree(&wan, spec.tool, &self.texts()?),
            Kind::Fair => self.fair(&wan, spec.tool),
        };
        let label = spec.label();
        let Some(outcome) = outcome? else {
            println!("{label}: skipped: its program is not installed");
            return Ok(());
        };
        let row = Row::new(label, spec.link, outcome, &wan.close()?);
        row.print();
        self.rows.push(row);
        Ok(())
    }

    fn stream(&self, wan: &EmulatedLink, tool: Tool) -> Result<Option<Outcome>> {
        match tool {
            Tool::Iperf3(streams, congestion, tuning) => {
                wan.tune(tuning)?;
                reference_tools::iperf3(wan, self.seconds, streams, congestion)
            }
            Tool::Other(_, congestion, tuning) => {
                wan.prepare(congestion, tuning)?;
                reference_tools::rsync_for(wan, &self.scratch, &self.large(wan, self.seconds)?, self.seconds)
            }
            Tool::Ours | Tool::OursCold => {
                let warm = self.source("warm", WARM_BYTES)?;
                let before = matches!(tool, Tool::Ours).then_some(warm.as_path());
                let large = self.large(wan, self.seconds)?;
                ours::stream(wan, &self.scratch, before, &large, self.seconds).map(Some)
            }
            Tool::OursPacked | Tool::Connection => Ok(None),
        }
    }

    fn file(&self, wan: &EmulatedLink, tool: Tool) -> Result<Option<Outcome>> {
        let source = self.source("medium", FILE_BYTES)?;
        match tool {
            Tool::Ours => {
                let warm = self.source("warm", WARM_BYTES)?;
                ours::send(wan, &self.scratch, &warm, &source, FILE_BYTES).map(Some)
            }
            Tool::Other(copier, congestion, tuning) => {
                wan.prepare(congestion, tuning)?;
                copier.copy(wan, &self.scratch, &source, FILE_BYTES)
            }
            Tool::Iperf3(..) | Tool::OursCold | Tool::OursPacked | Tool::Connection => Ok(None),
        }
    }

    fn tree(&self, wan: &EmulatedLink, tool: Tool, tree: &Path) -> Result<Option<Outcome>> {
        let bytes = TREE_FILES * TREE_FILE_BYTES;
        let warm = self.source("warm", WARM_BYTES)?;
        match tool {
            Tool::Ours => ours::send(wan, &self.scratch, &warm, tree, bytes).map(Some),
            Tool::OursPacked => {
                let file = self.source("packed", bytes)?;
                ours::send(wan, &self.scratch, &warm, &file, bytes).map(Some)
            }
            Tool::Other(copier, congestion, tuning) => {
                wan.prepare(congestion, tuning)?;
                copier.copy(wan, &self.scratch, tree, bytes)
            }
            Tool::Iperf3(..) | Tool::OursCold | Tool::Connection => Ok(None),
        }
    }

    fn fair(&self, wan: &EmulatedLink, tool: Tool) -> Result<Option<Outcome>> {
        wan.prepare(Congestion::Cubic, Tuning::None)?;
        match tool {
            Tool::Connection => fair::against_plain(wan).map(Some),
            Tool::Ours => fair::against_dwcp(wan, &self.scratch, &self.large(wan, fair::SECONDS)?).map(Some),
            Tool::Iperf3(..) | Tool::OursCold | Tool::OursPacked | Tool::Other(..) => Ok(None),
        }
    }

    /// Returns the number of DWCP streams that ramped up in time, and the number of all DWCP streams.
    fn ramped_up_in_time(&self) -> (usize, usize) {
        let ours = self.rows.iter().filter(|row| row.void.is_none() && row.label.contains("dwcp"));
        let results: Vec<bool> = ours.filter_map(|row| row.is_ramp_up_on_target).collect();
        (results.iter().filter(|&&is_in_time| is_in_time).count(), results.len())
    }

    /// A connection's throughput against DWCP, relative to that against another connection in the same round; NaN if
    /// not measured.
    fn relative_share(&self) -> f64 {
        let rounds = self.competing_rows(Tool::Ours).zip(self.competing_rows(Tool::Connection));
        let valid = rounds.filter(|(ours, another)| ours.void.is_none() && another.void.is_none());
        median(valid.map(|(ours, another)| ours.share / another.share).collect())
    }

    fn competing_rows(&self, tool: Tool) -> impl Iterator<Item = &Row> {
        let label = fairness_row(tool).label();
        self.rows.iter().filter(move |row| row.label == label)
    }

    /// A file larger than the link can carry in `seconds`.
    fn large(&self, wan: &EmulatedLink, seconds: u64) -> Result<PathBuf> {
        self.source("large", wan.link.rate_bits_per_s / 8 * (seconds + 1))
    }

    /// Returns a file of at least `bytes`, creating it on first use.
    fn source(&self, name: &str, bytes: u64) -> Result<PathBuf> {
        let path = self.scratch.path().join(name);
        let exists = std::fs::metadata(&path).is_ok_and(|metadata| metadata.len() >= bytes);
        if exists { Ok(path) } else { self.scratch.file(name, bytes) }
    }

    fn texts(&self) -> Result<PathBuf> {
        let path = self.scratch.path().join("texts");
        if path.exists() {
            return Ok(path);
        }
        self.scratch.equal_real_files("texts", TREE_FILES, TREE_FILE_BYTES)
    }

    fn small_files(&self) -> Result<PathBuf> {
        let path = self.scratch.path().join("small");
        if path.exists() { Ok(path) } else { self.scratch.equal_files("small", TREE_FILES, TREE_FILE_BYTES) }
    }
}

const GBIT_BYTES_PER_S: u64 = 125_000_000;
const FILE_BYTES: u64 = 200_000_000;
/// Enough for every lane to carry some data.
const WARM_BYTES: u64 = 40_000_000;
const TREE_FILES: u64 = 10_000;
const TREE_FILE_BYTES: u64 = 4 << 10;
