//! `bench disks`: transfers from disk to disk with `dwcp send` and default settings, beside the rsync daemon. It needs
//! root. The arguments select rows:
//! - `file`, `tmpfs`: one large file over veth, on the disk and in memory. Targets: 1.5 times and once the speed of
//!   `rsync --fsync` in plaintext.
//! - `first`, `cold`, `unprivileged`: the CPU time of that file, if it is cached, if it is not, and without `CAP_LEASE`.
//! - `paced`: as `first`, at 1 Gbit/s.
//! - `small`, `order`: the CPU time of small files and of an order, in memory.
//! - `stages`: the CPU time of each stage, with a chart. `threads`: the busiest thread's share with 16 workers.
//! - `peak`: the memory of a dataplane with two workers.
//! - `veth`: all rows above.
//! - `tree`: small files at 1 Gbit/s and 20 ms. Targets: 1.5 times rsync's speed for a first copy and with 1 %
//!   changed, and at most 1.5 times the time of the first copy to send the tree over itself.
//! - `rewrite`: the same tree after every file has changed.
//! - `growth`: ten times as many files. Targets: 1.2 times rsync's speed, and a time that grows no more than rsync's.
//! - `fsync`: files just above and below the size limit of packs, if `fsync` takes 20 ms. Target: at most twice the
//!   time.
mod cost;
mod data;
mod ends;
mod nodes;
mod stages;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use data::{Source, same_files, small_size};
use dwcp_benches::emulated_link::{EmulatedLink, LINKS};
use dwcp_benches::measure::median;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_testkit::fuse::{Mock, Quirks};
use ends::{Ends, Rsync, Veth};
use nodes::Nodes;

fn main() -> Result<()> {
    if !nix::unistd::geteuid().is_root() || !installed("rsync") {
        println!("bench disks: skipped: it needs root and rsync");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let mut words = words.iter().map(String::as_str).collect::<Vec<_>>();
    if words.contains(&"veth") {
        words.extend(VETH_ROWS.map(|(name, ..)| name));
    }
    let rows = || VETH_ROWS.into_iter().chain(OTHER_ROWS);
    for &word in &words {
        ensure!(word == "veth" || rows().any(|(name, ..)| name == word), "there is no row `{word}`");
    }
    let memory = Scratch::new()?;
    // A source, its copy and a baseline.
    memory.keep_free(3 * data::file_bytes())?;
    for (name, storage, row) in rows().filter(|(name, ..)| words.is_empty() || words.contains(name)) {
        let scratch = match storage {
            Storage::Disk => Scratch::on_disk()?,
            Storage::Memory => memory.child(name)?,
        };
        row(&scratch).with_context(|| format!("row {name}"))?;
    }
    println!("load {}", load());
    Ok(())
}

type Row = fn(&Scratch) -> Result<()>;

enum Storage {
    Disk,
    Memory,
}

const VETH_ROWS: [(&str, Storage, Row); 11] = [
    ("file", Storage::Disk, |disk| file(disk, "on the disk", 1.5)),
    ("tmpfs", Storage::Memory, |memory| file(memory, "in memory", 1.0)),
    ("first", Storage::Disk, cost::first),
    ("paced", Storage::Disk, cost::paced),
    ("cold", Storage::Disk, cost::cold),
    ("unprivileged", Storage::Disk, cost::unprivileged),
    ("small", Storage::Memory, cost::small),
    ("order", Storage::Memory, cost::order),
    ("stages", Storage::Disk, stages::by_stage),
    ("threads", Storage::Memory, stages::by_thread),
    ("peak", Storage::Disk, cost::peak),
];
const OTHER_ROWS: [(&str, Storage, Row); 4] = [
    ("tree", Storage::Disk, tree),
    ("rewrite", Storage::Disk, rewrite),
    ("growth", Storage::Disk, growth),
    ("fsync", Storage::Disk, slow_fsync),
];

fn file(scratch: &Scratch, location: &str, target: f64) -> Result<()> {
    let source = Source::cached_file(scratch)?;
    let veth = Veth::create()?;
    let mut times = Pairs::default();
    for _ in 0..rounds() {
        // Each program starts after the other's copy has been removed.
        scratch.fresh("nodes")?;
        source.prepare()?;
        let theirs = Rsync::start(veth.ends(), scratch)?.send(&source.path, "", &["--fsync"])?;
        scratch.fresh("to")?;
        let nodes = Nodes::start(veth.ends(), scratch)?;
        source.prepare()?;
        times.push(nodes.send(&source.path, "", &[])?, theirs);
        source.verify(&nodes.export())?;
    }
    times
        .print_speed(&format!("{} MiB {location} over veth, rsync with --fsync", source.bytes >> 20), target);
    Ok(())
}

/// No copy is removed between rounds, because ext4 without a journal is slow to reuse the inodes of deleted files.
fn tree(scratch: &Scratch) -> Result<()> {
    let files = setting("DWCP_BENCH_FILES", FILES);
    let source = data::tree(scratch, "source", files, small_size)?;
    let bytes: u64 = (0..files).map(small_size).sum();
    println!("{files} files, {:.0} MB, {}", bytes as f64 / 1e6, LINKS[0].name);
    let link = EmulatedLink::create(&LINKS[0])?;
    let (rsync, nodes) = (Rsync::start(Ends::of(&link), scratch)?, Nodes::start(Ends::of(&link), scratch)?);
    let [mut first, mut flushed, mut changed, mut again] = <[Pairs; 4]>::default();
    for round in 0..rounds() {
        let to = format!("{round}/");
        let copy = nodes.export().join(&to).join("source");
        let theirs = rsync.send(&source, &to, &[])?;
        let sync_s = time_sync();
        let first_s = nodes.send(&source, &to, &[])?;
        first.push(first_s, theirs);
        flushed.push(first_s, theirs + sync_s);
        data::write(&source, (round..files).step_by(100), |index| small_size(index) + 1)?;
        let theirs = rsync.send(&source, &to, &[])?;
        changed.push(nodes.send(&source, &to, &["--skip-unchanged"])?, theirs);
        same_files(&source, &copy, (round..files).step_by(50))?;
        again.push(nodes.send(&source, &to, &[])?, first_s);
    }
    first.print_speed("first copy", 1.5);
    flushed.print_speed("the same, rsync followed by sync", 1.0);
    changed.print_speed("1 % changed", 1.5);
    again.print_time("sent over itself", "the first copy", 1.5);
    Ok(())
}

fn rewrite(scratch: &Scratch) -> Result<()> {
    let files = setting("DWCP_BENCH_FILES", FILES);
    let source = data::tree(scratch, "source", files, small_size)?;
    let link = EmulatedLink::create(&LINKS[0])?;
    let (rsync, nodes) = (Rsync::start(Ends::of(&link), scratch)?, Nodes::start(Ends::of(&link), scratch)?);
    rsync.send(&source, "", &[])?;
    let first_s = nodes.send(&source, "", &[])?;
    data::write(&source, 0..files, |index| small_size(index) + 1)?;
    let theirs = rsync.send(&source, "", &[])?;
    let ours = nodes.send(&source, "", &[])?;
    same_files(&source, &nodes.export().join("source"), 0..files)?;
    Pairs(vec![(ours, theirs)]).print_speed(&format!("{files} files, all changed"), 1.0);
    println!("the first copy took {first_s:.2} s");
    Ok(())
}

fn growth(scratch: &Scratch) -> Result<()> {
    let files = setting("DWCP_BENCH_FILES", FILES);
    let link = EmulatedLink::create(&LINKS[0])?;
    let (rsync, nodes) = (Rsync::start(Ends::of(&link), scratch)?, Nodes::start(Ends::of(&link), scratch)?);
    let mut times = Pairs::default();
    for count in [files, 10 * files] {
        let name = count.to_string();
        let source = data::tree(scratch, &name, count, small_size)?;
        let theirs = rsync.send(&source, "", &[])?;
        let ours = nodes.send(&source, "", &[])?;
        same_files(&source, &nodes.export().join(name), (0..count).step_by(99))?;
        Pairs(vec![(ours, theirs)]).print_speed(&format!("first copy of {count} files"), 1.2);
        times.push(ours, theirs);
    }
    let (few, many) = (times.0[0], times.0[1]);
    println!("growth of the time: dwcp {:.1}, rsync {:.1} (target: no more)", many.0 / few.0, many.1 / few.1);
    Ok(())
}

fn slow_fsync(scratch: &Scratch) -> Result<()> {
    let veth = Veth::create()?;
    let (rsync, nodes) = (Rsync::start(veth.ends(), scratch)?, Nodes::start(veth.ends(), scratch)?);
    let mount = |directory: PathBuf| {
        let quirks = Quirks { fsync_delay: Duration::from_millis(20), ..Quirks::default() };
        Mock::mount(&directory.join("slow"), quirks).context("cannot mount the file system")
    };
    let (ours, _theirs) = (mount(nodes.export())?, mount(rsync.directory.clone())?);
    let (small, large) =
        (data::tree(scratch, "120", 500, |_| 120_000)?, data::tree(scratch, "140", 500, |_| 140_000)?);
    let (mut sizes, mut tools) = (Pairs::default(), Pairs::default());
    let theirs = rsync.send(&large, "slow/", &["--fsync"])?;
    for round in 0..rounds() {
        let to = format!("slow/{round}/");
        let small_s = nodes.send(&small, &to, &[])?;
        let large_s = nodes.send(&large, &to, &[])?;
        ours.assert_durable();
        same_files(&large, &nodes.export().join(to).join("140"), 0..500)?;
        sizes.push(large_s, small_s);
        tools.push(large_s, theirs);
    }
    sizes.print_time("500 files of 140 KB, fsync of 20 ms", "files of 120 KB", 2.0);
    tools.print_speed("the same, rsync with --fsync", 1.0);
    Ok(())
}

/// The seconds that the kernel needs to make rsync's files durable, as DWCP's are when its command ends.
fn time_sync() -> f64 {
    let start = Instant::now();
    nix::unistd::sync();
    start.elapsed().as_secs_f64()
}

fn rounds() -> u64 {
    setting("DWCP_BENCH_ROUNDS", 3)
}

/// The seconds that DWCP and its reference took in each round.
#[derive(Default)]
struct Pairs(Vec<(f64, f64)>);

impl Pairs {
    fn push(&mut self, ours: f64, reference: f64) {
        self.0.push((ours, reference));
    }

    fn print_speed(&self, label: &str, target: f64) {
        let ratio = self.median(|(ours, theirs)| theirs / ours);
        println!("{label}: speed {ratio:.2} times rsync's (target: at least {target}); {}", self.times());
    }

    fn print_time(&self, label: &str, reference: &str, target: f64) {
        let ratio = self.median(|(ours, theirs)| ours / theirs);
        println!(
            "{label}: time {ratio:.2} times that of {reference} (target: at most {target}); {}",
            self.times()
        );
    }

    fn median(&self, of: fn((f64, f64)) -> f64) -> f64 {
        median(self.0.iter().copied().map(of).collect())
    }

    fn times(&self) -> String {
        let rounds = self.0.iter().map(|(ours, theirs)| format!("{ours:.2} s against {theirs:.2} s"));
        rounds.collect::<Vec<_>>().join(", ")
    }
}

const FILES: u64 = 50_000;
