//! `bench images`: sends large images over an emulated link of 1 Gbit/s and 20 ms, beside `rsync -a` and its daemon.
//! Each DWCP transfer uses new dataplanes, so the sender has stored nothing and the receiver has hashed nothing. The
//! files are on tmpfs, or in the directory `DWCP_BENCH_DISK` if that is set. rsync runs with `--fsync`, because DWCP
//! always flushes. Wire bytes count both directions with all headers. Arguments select rows:
//!
//! - `pages`: an image of `DWCP_BENCH_MIB` (default 3072) in which 0.2 % of the 4 KiB pages are rewritten. Targets: wire
//!   bytes at most 1.2 times the changed bytes, in 0.4 of rsync's time.
//! - `shifted`: the same image with 1,000 bytes inserted after its first tenth.
//! - `sparse`: a new file of 1 TiB with 1 MiB of data, and then its next version. Target: 1 s each.
//!
//! `DWCP_BENCH_RSYNC_S` limits each run of rsync (default 60 s); 0 omits it. `DWCP_BENCH_RSYNC_FSYNC=0` omits its
//! `--fsync`.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::payload::{self, same};
use dwcp_wan::Emulator;

use crate::harness::link::{self, Counted};
use crate::harness::pair::Pair;
use crate::harness::rivals::rsync_daemon;
use crate::runner::{Build, Runner, Scenario, Skipped, Stats, named, setting, stat};

/// The source file, and the receiver's copy between transfers.
struct Image {
    wan: Emulator,
    scratch: Scratch,
    source: PathBuf,
    copy: PathBuf,
}

/// Changes the source, and returns the number of new bytes.
type Change = fn(&Path) -> Result<u64>;

pub(super) fn run(runner: &Runner) -> Result<()> {
    for &name in named(&runner.words, &["pages", "shifted", "sparse"], |name| name)? {
        let image = Image::new()?;
        match name {
            "pages" => image.dense(runner, name, |path| {
                payload::rewrite_blocks(path, path.metadata()?.len() / 4096 / 500, 4096)
            })?,
            "shifted" => image.dense(runner, name, |path| {
                payload::insert(path, [path.metadata()?.len() / 10], 1000).map(|()| 1000)
            })?,
            _ => image.sparse(runner)?,
        }
    }
    Ok(())
}

fn is_on_disk() -> bool {
    std::env::var_os("DWCP_BENCH_DISK").is_some()
}

impl Image {
    fn new() -> Result<Self> {
        let scratch = if is_on_disk() { Scratch::on_disk()? } else { Scratch::new()? };
        let wan = link::emulate(link::GIGABIT)?;
        Ok(Self { wan, source: scratch.path().join(NAME), copy: scratch.path().join("copy"), scratch })
    }

    /// The copy is current after each transfer, so each contender gets its own change.
    fn dense(&self, runner: &Runner, name: &str, change: Change) -> Result<()> {
        payload::write_image(&self.source, setting("DWCP_BENCH_MIB", 3072) << 20)?;
        fs::copy(&self.source, &self.copy)?;
        let scenario = Scenario::new(name).dwcp("dwcp", |build| self.dwcp(build, change));
        runner.run(scenario.rival("rsync", || self.rsync(&[], change)).ratio("time / rsync", "s", "rsync"));
        Ok(())
    }

    fn sparse(&self, runner: &Runner) -> Result<()> {
        File::create(&self.source)?.set_len(SPARSE_BYTES)?;
        for name in ["sparse", "sparse, again"] {
            // The release is left out, because it would find the copy of the first row.
            let ours = || self.dwcp(&runner.build, |path| payload::rewrite_blocks(path, 16, 64 << 10));
            // rsync cannot finish this file, so a change for it would be left for the next row.
            runner
                .run(Scenario::new(name).own("dwcp", ours).rival("rsync", || self.rsync(&["-S"], |_| Ok(0))));
        }
        Ok(())
    }

    fn dwcp(&self, build: &Build, change: Change) -> Result<Stats> {
        let mut pair = Pair::across(build, &self.scratch, &self.wan)?;
        let changed = change(&self.source)?;
        let counted = self.transfer(&pair.copy_of(&self.source), || pair.send(&self.source))?;
        let stats = stat("s", counted.seconds)
            .and("wire bytes", counted.wire_bytes as f64)
            .and("changed bytes", changed as f64)
            .and("CPU s", counted.result.cpu_s)
            .join(pair.peak_memory(None)?);
        drop(pair);
        same(&self.source, &self.copy)?;
        Ok(stats)
    }

    fn rsync(&self, options: &[&str], change: Change) -> Result<Stats> {
        let limit = Duration::from_secs(setting("DWCP_BENCH_RSYNC_S", 60));
        ensure!(!limit.is_zero(), Skipped("DWCP_BENCH_RSYNC_S is 0".to_owned()));
        let daemon = rsync_daemon(self.wan.second(), &self.scratch)?;
        change(&self.source)?;
        let mut client = daemon.client(&self.source, "");
        client
            .args(options)
            .arg("--ignore-times")
            .args((setting("DWCP_BENCH_RSYNC_FSYNC", 1) == 1).then_some("--fsync"));
        let counted = self.transfer(&daemon.directory.join(NAME), || {
            link::finishes(self.wan.first(), &mut client, limit)
        })?;
        if !counted.result {
            return Ok(stat("s", f64::NAN).note(format!("stopped after {} s", limit.as_secs())));
        }
        Ok(stat("s", counted.seconds).and("wire bytes", counted.wire_bytes as f64))
    }

    /// Moves the copy to `destination` for the duration of a transfer. Both files are flushed first.
    fn transfer<T>(&self, destination: &Path, work: impl FnOnce() -> Result<T>) -> Result<Counted<T>> {
        File::open(&self.source)?.sync_all()?;
        if self.copy.exists() {
            File::open(&self.copy)?.sync_all()?;
            fs::rename(&self.copy, destination)?;
        }
        let size = self.source.metadata()?.len();
        if !is_on_disk() && size < SPARSE_BYTES {
            self.scratch.keep_free(size + size / 8)?;
        }
        let counted = link::count(&self.wan, work);
        // The next contender needs the copy even if this one has failed.
        let moved = fs::rename(destination, &self.copy);
        counted.and_then(|counted| Ok(moved.map(|()| counted)?))
    }
}

const NAME: &str = "image";
const SPARSE_BYTES: u64 = 1 << 40;
