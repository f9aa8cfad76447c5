//! The `reuse` rows: work for which the far end has most of the data already. Wire bytes count both directions, with the
//! login and all headers. `DWCP_BENCH_IMAGE_MIB` sets the size of the volume and of the shifted image.
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use dwcp_testkit::bench::{Scratch, Volume, payload};

use super::route::{Bench, DSL, LAN, Route, WAN};
use super::{against_rsync, cp};
use crate::harness::measure::{run_command, same_trees};
use crate::runner::{Build, Runner, Stats, setting};

struct Row {
    name: &'static str,
    route: &'static Route,
    /// Fills the source `s`, and `old`, which is the destination before the run.
    create: fn(&Scratch) -> Result<()>,
    options: &'static [&'static str],
}

const ROWS: [Row; 7] = [
    Row { name: "renamed", route: &DSL, create: renamed, options: &["--delete"] },
    Row { name: "rotated", route: &DSL, create: rotated, options: &[] },
    Row { name: "dated", route: &DSL, create: dated, options: &[] },
    Row { name: "clones", route: &DSL, create: clones, options: &[] },
    Row { name: "compressed", route: &WAN, create: |root| copy(root, "/usr/include", "s"), options: &["-z"] },
    Row {
        name: "volume",
        route: &LAN,
        create: volume,
        options: &["-I", "--copy-devices", "--write-devices"],
    },
    Row { name: "shifted", route: &LAN, create: shifted, options: &[] },
];

pub(super) fn run(runner: &Runner) {
    runner.table("Reuse of data at the destination");
    for row in ROWS.iter().filter(|row| runner.selects(&format!("reuse {}", row.name))) {
        runner.attempt(row.name, || {
            let root = Scratch::new()?;
            let bench = Bench::new(&root, row.route)?;
            root.fresh("old")?;
            (row.create)(&root)?;
            runner.run(against_rsync(row.name, &|build| measure(&bench, &root, row, build)));
            Ok(())
        });
    }
}

fn measure(bench: &Bench, root: &Scratch, row: &Row, build: Option<&Build>) -> Result<Stats> {
    let source = root.path().join("s");
    let destination = root.fresh("t")?;
    copy(root, "old", "t")?;
    // The second copy makes a virtual machine's host provide the memory for the new files before the clock starts.
    copy(root, "old", "warm")?;
    root.fresh("warm")?;
    let time = |from: &Path, to: &Path| bench.time(bench.command(build, from, to)?.args(row.options));
    let stats = if row.options.contains(&"--write-devices") {
        let from = Volume::over(&source.join("image"))?;
        let to = Volume::over(&destination.join("image"))?;
        let before = to.written_bytes()?;
        time(&from.0, &to.0)?.and("MB written", (to.written_bytes()? - before) as f64 / 1e6)
    } else {
        time(&source, &destination)?
    };
    same_trees(&source, &destination).map(|()| stats)
}

fn renamed(root: &Scratch) -> Result<()> {
    (1..=60).try_for_each(|number| root.file(&format!("old/a/{number}"), 500_000).map(drop))?;
    root.fresh("s")?;
    copy(root, "old/a", "s/b")
}

fn rotated(root: &Scratch) -> Result<()> {
    let log = |number| format!("s/log.{number}");
    (1..=7).try_for_each(|number| root.file(&log(number), 4_000_000 + 1000 * number).map(drop))?;
    copy(root, "s", "old")?;
    let path = |number| root.path().join(log(number));
    (1..=6).rev().try_for_each(|number| fs::rename(path(number), path(number + 1)))?;
    payload::unique().write_file(&path(1), 1 << 20)
}

fn dated(root: &Scratch) -> Result<()> {
    let dump = root.file("s/dump-0101", 32 << 20)?;
    copy(root, "s", "old")?;
    edited_copy(&dump, "dump-0102", 80)
}

fn clones(root: &Scratch) -> Result<()> {
    let first = root.file("s/0", 8 << 20)?;
    ["1", "2", "3", "4"].iter().try_for_each(|name| edited_copy(&first, name, 20))
}

fn volume(root: &Scratch) -> Result<()> {
    let image = image(root)?;
    payload::rewrite_blocks(&image, image.metadata()?.len() / 4096 / 500, 4096).map(drop)
}

fn shifted(root: &Scratch) -> Result<()> {
    let image = image(root)?;
    let mib = image.metadata()?.len() >> 20;
    payload::insert(&image, [(mib / 10) << 20], 1000)
}

/// Creates an image that both ends have.
fn image(root: &Scratch) -> Result<PathBuf> {
    let image = root.file("s/image", setting("DWCP_BENCH_IMAGE_MIB", 3072) << 20)?;
    copy(root, "s", "old").map(|()| image)
}

fn edited_copy(original: &Path, name: &str, pages: u64) -> Result<()> {
    let path = original.with_file_name(name);
    fs::copy(original, &path)?;
    payload::rewrite_blocks(&path, pages, 4096).map(drop)
}

fn copy(root: &Scratch, from: &str, to: &str) -> Result<()> {
    run_command(&mut cp(&root.path().join(from), &root.path().join(to))).map(drop)
}
