//! The sources of the rows over veth, and their state in the page cache.
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::payload::{same, same_files};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::runner::setting;

/// A file or tree that a row sends repeatedly.
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    kind: Kind,
}

enum Kind {
    CachedFile,
    ColdFile,
    Tree { files: u64 },
}

impl Source {
    pub(crate) fn cached_file(scratch: &Scratch) -> Result<Self> {
        Ok(Self {
            path: scratch.file("sources/file", file_bytes())?,
            bytes: file_bytes(),
            kind: Kind::CachedFile,
        })
    }

    pub(crate) fn cold_file(scratch: &Scratch) -> Result<Self> {
        Ok(Self { kind: Kind::ColdFile, ..Self::cached_file(scratch)? })
    }

    /// Files of up to 48 KB with a mean of 12 KB.
    pub(crate) fn small_files(scratch: &Scratch) -> Result<Self> {
        let files = setting("DWCP_BENCH_FILES", 20_000);
        let (path, bytes) = scratch.tree("sources/tree", files, 12_000)?;
        Ok(Self { path, bytes, kind: Kind::Tree { files } })
    }

    /// Gives each run the same state of the page cache.
    pub(crate) fn prepare(&self) -> Result<()> {
        let mut file = File::open(&self.path)?;
        match self.kind {
            Kind::CachedFile => {
                std::io::copy(&mut file, &mut std::io::sink())?;
            }
            Kind::ColdFile => {
                file.sync_all()?;
                posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
            }
            Kind::Tree { .. } => {}
        }
        Ok(())
    }

    /// Checks the copy in a directory.
    pub(crate) fn verify(&self, directory: &Path) -> Result<()> {
        match self.kind {
            Kind::CachedFile | Kind::ColdFile => same(&self.path, &directory.join("file")),
            Kind::Tree { files } => same_files(&self.path, &directory.join("tree"), 0..files),
        }
    }
}

/// The directory of every [`Source`].
pub(crate) fn directory(scratch: &Scratch) -> Result<PathBuf> {
    let path = scratch.path().join("sources");
    fs::create_dir_all(&path)?;
    Ok(path)
}

pub(crate) fn file_bytes() -> u64 {
    setting("DWCP_BENCH_MIB", 1024) << 20
}
