//! The `growth` rows: how the CPU time of a local `dwcp sync -a` grows from an input of size n to one of 10 n. Linear
//! growth gives a factor of at most 10, and quadratic growth up to 100. Each run has a new tmpfs.
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use dwcp_testkit::bench::{Scratch, payload};
use dwcp_testkit::mount::{Mount, resize};
use dwcp_testkit::{Need, data};
use nix::sys::statvfs::statvfs;

use super::against_rsync;
use super::route::sync_program;
use crate::harness::measure::{Cost, children_cpu, run_command};
use crate::runner::{Build, Runner, at_most, require, stat};

struct Row {
    name: &'static str,
    /// The smaller size.
    n: usize,
    /// Writes an input of a size into an empty file system.
    create: fn(&Path, usize) -> Result<Job>,
}

struct Job {
    /// The options and the sources, relative to the file system. The destination is `to`.
    arguments: Vec<String>,
    /// The number of files that the destination must have afterwards.
    files: usize,
}

pub(super) fn run(runner: &Runner) {
    runner.table("CPU time for ten times the input");
    for row in ROWS.iter().filter(|row| runner.selects(&format!("growth {}", row.name))) {
        runner.attempt(row.name, || {
            require(Need::Mounts)?;
            let measure = |build: Option<&Build>| {
                let (small_s, large_s) = (cpu_s(row, row.n, build)?, cpu_s(row, 10 * row.n, build)?);
                let factor = stat("factor", large_s / small_s).target(at_most(15.0).goal(10.0));
                Ok(factor.and("CPU s for n", small_s).and("CPU s for 10 n", large_s))
            };
            runner.run(against_rsync(&format!("{}, n = {}", row.name, row.n), &measure).rounds(3));
            Ok(())
        });
    }
}

fn cpu_s(row: &Row, n: usize, build: Option<&Build>) -> Result<f64> {
    let scratch = Scratch::new()?;
    let disk = Mount::new("tmpfs", "none", scratch.path().join("disk"), "size=256m,nr_inodes=0")?;
    let job = (row.create)(&disk.path, n)?;
    let mut command = sync_program(build)?;
    command.arg("-a").args(&job.arguments).arg("to/").current_dir(&disk.path);
    let cost = Cost::of(children_cpu, || run_command(&mut command).map(drop))?;
    let files = payload::files(&disk.path.join("to"))?.len();
    ensure!(files == job.files, "at n = {n}, the destination has {files} files instead of {}", job.files);
    Ok(cost.cpu_s)
}

impl Job {
    /// A copy of the directory `from`.
    fn with_options(options: &[&str], files: usize) -> Self {
        Self { arguments: options.iter().chain(&["from/"]).map(ToString::to_string).collect(), files }
    }
}

fn new_files(disk: &Path, n: usize) -> Result<Job> {
    write_files(&disk.join("from"), names(n), 0)?;
    Ok(Job::with_options(&[], n))
}

/// One directory, from which half of the files are deleted.
fn flat_mirror(disk: &Path, n: usize) -> Result<Job> {
    write_files(&disk.join("from"), (0..n).map(|number| number.to_string()), 0)?;
    write_files(&disk.join("to"), (0..2 * n).map(|number| number.to_string()), 0)?;
    Ok(Job::with_options(&["--delete"], n))
}

fn hard_links(disk: &Path, n: usize) -> Result<Job> {
    write_files(&disk.join("from"), names(n), 0)?;
    for file in payload::files(&disk.join("from"))? {
        fs::hard_link(&file, file.with_extension("link"))?;
    }
    Ok(Job::with_options(&["-H"], 2 * n))
}

fn listed_files(disk: &Path, n: usize) -> Result<Job> {
    write_files(&disk.join("from"), names(n), 0)?;
    write_list(disk, names(n))?;
    Ok(Job::with_options(&["--files-from=list"], n))
}

/// Each source is a directory with one file.
fn sources(disk: &Path, n: usize, name_of: fn(usize) -> String) -> Result<Job> {
    let arguments: Vec<String> = (0..n).map(|number| format!("from/{number}/{}", name_of(number))).collect();
    write_files(disk, arguments.iter().enumerate().map(|(number, source)| format!("{source}/{number}")), 0)?;
    Ok(Job { arguments, files: n })
}

/// Five files for each rule, and one more file, which the first rule excludes.
fn rules(disk: &Path, n: usize, pattern_of: fn(usize) -> String) -> Result<Job> {
    write_files(&disk.join("from"), names(5 * n).chain([pattern_of(0).replace('*', "")]), 0)?;
    write_list(disk, (0..n).map(pattern_of))?;
    Ok(Job::with_options(&["--exclude-from=list"], 5 * n))
}

/// The free space holds only a few of the files at a time.
fn full_disk_move(disk: &Path, n: usize) -> Result<Job> {
    const FREE_BYTES: u64 = 512 << 10;
    write_files(&disk.join("from"), names(n), 8 << 10)?;
    let usage = statvfs(disk)?;
    resize(disk, (usage.blocks() - usage.blocks_free()) * usage.fragment_size() + FREE_BYTES)?;
    Ok(Job::with_options(&["--remove-source-files"], n))
}

/// Fifty files in each directory. They end as the wildcard rules do, so that a test of the suffix does not decide.
fn names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{}/f{number}.access.log", number / 50))
}

fn write_files(root: &Path, mut names: impl Iterator<Item = String>, bytes: u64) -> Result<()> {
    // Equal times let the quick check skip the files that both ends have.
    let time = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    names.try_for_each(|name| {
        let path = root.join(&name);
        data::write_file(&path, bytes, data::seed_of(&name))?;
        Ok(fs::File::open(path)?.set_modified(time)?)
    })
}

fn write_list(disk: &Path, lines: impl Iterator<Item = String>) -> Result<()> {
    Ok(fs::write(disk.join("list"), lines.map(|line| line + "\n").collect::<String>())?)
}

const ROWS: [Row; 9] = [
    Row { name: "new-files", n: 4000, create: new_files },
    Row { name: "flat-mirror", n: 4000, create: flat_mirror },
    Row { name: "hard-links", n: 2000, create: hard_links },
    Row { name: "files-from", n: 4000, create: listed_files },
    Row {
        name: "sources-distinct",
        n: 50,
        create: |disk, n| sources(disk, n, |number| format!("log{number}")),
    },
    Row { name: "sources-same-name", n: 50, create: |disk, n| sources(disk, n, |_| "log".to_owned()) },
    Row {
        name: "rules-literal",
        n: 200,
        create: |disk, n| rules(disk, n, |number| format!("cache{number}.tmp")),
    },
    Row {
        name: "rules-wildcard",
        n: 200,
        create: |disk, n| rules(disk, n, |number| format!("web{number}-*.access.log")),
    },
    Row { name: "full-disk-move", n: 500, create: full_disk_move },
];
