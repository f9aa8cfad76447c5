//! The data for the long link: a software release, made of one of the demo's programs and a copy of DWCP's library
//! sources, and the next version of that release.
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};

use super::versions;
use crate::shell;

/// A release on disk.
pub(super) struct Release {
    pub(super) root: PathBuf,
    /// The source files, sorted by name.
    sources: Vec<PathBuf>,
}

impl Release {
    /// Writes the first version, with at most `program_bytes` of the program.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub(super) fn create(root: PathBuf, programs: &Path, program_bytes: u64) -> Result<Self> {
        let mut sources = Vec::new();
        copy_tree(&shell::root().join("crates"), &root.join("src"), &mut sources)
            .context("copy the sources")?;
        sources.sort();
        let program = File::open(programs.join("dwcp-control")).context("the demo's own program")?;
        io::copy(&mut program.take(program_bytes), &mut File::create(root.join(PROGRAM))?)?;
        set_modified(&root.join(PROGRAM), FIRST_S)?;
        set_modified(&root, FIRST_S)?;
        Ok(Self { root, sources })
    }

    /// Patches the program, and adds a line to every twentieth source file.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub(super) fn update(&self) -> Result<()> {
        let program = self.root.join(PROGRAM);
        fs::write(&program, versions::next(fs::read(&program)?))?;
        set_modified(&program, NEXT_S)?;
        for source in self.sources.iter().step_by(20) {
            writeln!(File::options().append(true).open(source)?, "// Changed in the next version.")?;
            set_modified(source, NEXT_S)?;
        }
        Ok(())
    }
}

fn copy_tree(from: &Path, to: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (kind, copy) = (entry.file_type()?, to.join(entry.file_name()));
        if kind.is_dir() {
            copy_tree(&entry.path(), &copy, files)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), &copy)?;
            set_modified(&copy, FIRST_S)?;
            files.push(copy);
        }
    }
    set_modified(to, FIRST_S)
}

/// rsync compares times in whole seconds, so it would not correct a copy that was made in the same second.
fn set_modified(path: &Path, unix_s: u64) -> io::Result<()> {
    File::open(path)?.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(unix_s))
}

const PROGRAM: &str = "program";
/// The modification times of both versions.
const FIRST_S: u64 = 1_700_000_000;
const NEXT_S: u64 = FIRST_S + 86_400;
