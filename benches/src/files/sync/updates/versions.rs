//! Writes yesterday's and today's version of the data of an `updates` row.
use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use dwcp_testkit::bench::payload;
use dwcp_testkit::data::{self, Random};
use rusqlite::Connection;

use crate::files::sync::{cp, real_tree};
use crate::harness::measure::run_command;
use crate::runner::tool;

/// How the two versions differ.
#[derive(Clone, Copy)]
pub(super) enum Change {
    /// Two checkouts of source code. Every file has a new time.
    Build(Step),
    /// The same two checkouts, each in a file of tar and gzip.
    Archive(Step),
    /// A SQLite database in which an indexed column of a few rows changes.
    Database,
    /// Lines are appended to each of many logs.
    Logs,
    /// A few bytes of each file are overwritten.
    Edits { files: u64, bytes_mean: u64 },
    /// Nothing differs. Each file has an ACL and an extended attribute.
    SameAttributes,
    /// Nothing differs in a real tree.
    SameTree,
}

/// The shares of the files that change between two checkouts.
#[derive(Clone, Copy)]
pub(super) struct Step {
    edited: f64,
    renamed: f64,
    added: f64,
    removed: f64,
}

/// A day's work.
pub(super) const SMALL_STEP: Step = Step { edited: 0.03, renamed: 0.0, added: 0.001, removed: 0.0 };
/// A release that also reorganises the directories.
pub(super) const LARGE_STEP: Step = Step { edited: 0.4, renamed: 0.4, added: 0.14, removed: 0.03 };

impl Change {
    /// Fills two empty directories.
    pub(super) fn create(self, old: &Path, new: &Path) -> Result<()> {
        match self {
            Self::Build(step) => checkouts(old, new, step),
            Self::Archive(step) => archives(old, new, step),
            Self::Database => databases(old, new),
            Self::Logs => logs(old, new),
            Self::Edits { files, bytes_mean } => {
                write_files(old, files, bytes_mean)?;
                age_and_copy(old, new)?;
                payload::files(new)?
                    .iter()
                    .try_for_each(|file| payload::rewrite_blocks(file, 1, 100).map(drop))
            }
            Self::SameAttributes => {
                write_files(old, 15_000, 500)?;
                set_attributes(old)?;
                age_and_copy(old, new)
            }
            Self::SameTree => {
                run_command(&mut cp(&real_tree(), old))?;
                run_command(&mut cp(old, new)).map(drop)
            }
        }
    }
}

/// The files are an even selection from a real tree, so that they compress as source code does.
fn checkouts(old: &Path, new: &Path, step: Step) -> Result<()> {
    const FILES_MAX: usize = 3500;
    let tree = real_tree();
    let mut originals = payload::files(&tree)?;
    originals.retain(|path| !path.is_symlink() && path.is_file());
    ensure!(!originals.is_empty(), "{} has no files", tree.display());
    let mut random = Random::new(data::seed_of("checkouts"));
    for original in originals.iter().step_by(originals.len().div_ceil(FILES_MAX)) {
        let name = original.strip_prefix(&tree)?;
        let mut content = fs::read(original)?;
        if random.fraction() < step.added {
            write(&new.join(name), &content)?;
            continue;
        }
        write(&old.join(name), &content)?;
        if random.fraction() < step.removed {
            continue;
        }
        if random.fraction() < step.edited {
            edit(&mut content, &mut random);
        }
        let directory = if random.fraction() < step.renamed { new.join("moved") } else { new.to_owned() };
        write(&directory.join(name), &content)?;
    }
    age(old)
}

/// Replaces a few lines by more lines, at three places.
fn edit(content: &mut Vec<u8>, random: &mut Random) {
    for _ in 0..3 {
        let start = random.below(content.len() as u64 + 1) as usize;
        let end = content.len().min(start + 120);
        content.splice(start..end, data::text(300, random.next_u64()));
    }
}

fn archives(old: &Path, new: &Path, step: Step) -> Result<()> {
    checkouts(&old.join("tree"), &new.join("tree"), step)?;
    for version in [old, new] {
        run_command(tool("tar")?.args(["--sort=name", "-czf", "build.tar.gz", "tree"]).current_dir(version))?;
        fs::remove_dir_all(version.join("tree"))?;
    }
    age(old)
}

fn databases(old: &Path, new: &Path) -> Result<()> {
    const ROWS: u64 = 300_000;
    const CHANGED_ROWS: u64 = 1000;
    let mut random = Random::new(data::seed_of("database"));
    let database = Connection::open(old.join("app.db"))?;
    database.execute_batch(
        "BEGIN; CREATE TABLE t (id INTEGER PRIMARY KEY, key, body); CREATE INDEX k ON t (key)",
    )?;
    for id in 0..ROWS {
        let mut insert = database.prepare_cached("INSERT INTO t VALUES (?, ?, hex(?))")?;
        insert.execute((id.cast_signed(), random.fraction(), random.next_bytes(100)))?;
    }
    database.execute_batch("COMMIT")?;
    age_and_copy(old, new)?;
    let database = Connection::open(new.join("app.db"))?;
    database.execute_batch("BEGIN")?;
    for _ in 0..CHANGED_ROWS {
        database.execute(
            "UPDATE t SET key = ? WHERE id = ?",
            (random.fraction(), random.below(ROWS).cast_signed()),
        )?;
    }
    Ok(database.execute_batch("COMMIT")?)
}

fn logs(old: &Path, new: &Path) -> Result<()> {
    const OLD_BYTES: usize = 1_000_000;
    const ADDED_BYTES: usize = 7000;
    for number in 0..300 {
        let name = format!("{number}.log");
        let lines = data::text(OLD_BYTES + ADDED_BYTES, data::seed_of(&name));
        fs::write(old.join(&name), &lines[..OLD_BYTES])?;
        fs::write(new.join(&name), lines)?;
    }
    age(old)
}

/// The sizes are spread evenly from half of the mean to one and a half times the mean.
fn write_files(root: &Path, files: u64, bytes_mean: u64) -> Result<()> {
    let mut random = Random::new(data::seed_of("sizes"));
    let sizes: Vec<u64> = (0..files).map(|_| bytes_mean / 2 + random.below(bytes_mean)).collect();
    data::write_tree(root, &sizes, data::seed_of("files")).map(drop)
}

fn set_attributes(root: &Path) -> Result<()> {
    let mut random = Random::new(data::seed_of("attributes"));
    // This is the format of `getfattr --dump`.
    let mut dump = String::new();
    for file in payload::files(root)? {
        let name = file.strip_prefix(root)?.display();
        writeln!(dump, "# file: {name}\nuser.sum=\"{:020}\"\n", random.next_u64())?;
    }
    let path = root.with_extension("attributes");
    fs::write(&path, dump)?;
    run_command(tool("setfattr")?.arg("--restore").arg(path).current_dir(root))?;
    run_command(tool("setfacl")?.args(["-R", "-m", "u:1234:r"]).arg(root)).map(drop)
}

fn age_and_copy(old: &Path, new: &Path) -> Result<()> {
    age(old)?;
    run_command(&mut cp(old, new)).map(drop)
}

/// Gives all files yesterday's time. Otherwise rsync would miss a change in the second in which they were written.
fn age(root: &Path) -> Result<()> {
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    Ok(payload::files(root)?.iter().try_for_each(|file| File::open(file)?.set_modified(yesterday))?)
}

fn write(path: &Path, content: &[u8]) -> Result<()> {
    fs::create_dir_all(path.with_file_name(""))?;
    Ok(fs::write(path, content)?)
}
