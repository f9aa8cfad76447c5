//! The files in the state directory through which control and the dataplane exchange the attachments of local jobs:
//! long lists of patterns and paths, and reports.
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use nix::sys::statvfs::fstatvfs;

use crate::fs::{FREE_BYTES_MIN, has_room};
use crate::state_files;

/// The directory of a node's attachments.
#[derive(Debug, Clone)]
pub struct Attachments(PathBuf);

impl Attachments {
    /// The attachments in this state directory.
    #[must_use]
    pub fn of(state: &Path) -> Self {
        Self(state.join("attachments"))
    }

    /// The file with the lists or the long list that have this digest.
    #[must_use]
    pub fn lists(&self, digest: &[u8; 32]) -> PathBuf {
        let name = hex::encode(digest);
        self.0.join(name).with_extension("lists")
    }

    /// The file with the report of a local job.
    #[must_use]
    pub fn report(&self, job: u64) -> PathBuf {
        self.0.join(format!("{job}.report"))
    }

    /// Creates the directory. It is private, because its files list names.
    ///
    /// # Errors
    /// The system's error.
    pub fn create(&self) -> io::Result<()> {
        if state_files::is_in_memory(&self.0) {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o750).create(&self.0)
    }

    /// Stores lists durably.
    ///
    /// # Errors
    /// The system's error.
    pub fn store_lists(&self, digest: &[u8; 32], lists: &[u8]) -> io::Result<()> {
        let path = self.lists(digest);
        if state_files::is_in_memory(&path) {
            return state_files::write(&path, lists);
        }
        self.store(|file| file.write_all(lists).map(|()| *digest)).map(drop)
    }

    /// Stores a long list of this size durably. `write` fills its file, and returns its digest.
    ///
    /// # Errors
    /// The system's error or that of `write`, or too little free space. Nothing is stored then.
    pub fn store_long_list(
        &self,
        bytes: u64,
        write: impl FnOnce(&mut File) -> io::Result<[u8; 32]>,
    ) -> io::Result<[u8; 32]> {
        self.store(|file| {
            if !has_room(&fstatvfs(&*file)?, bytes) {
                let text = format!("it needs {bytes} bytes, and {} GiB must stay free", FREE_BYTES_MIN >> 30);
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
            write(file)
        })
    }

    /// Makes an open file the long list with this digest, at a node that has its files in memory.
    ///
    /// # Errors
    /// The system's error.
    pub fn adopt_long_list(&self, digest: &[u8; 32], file: &File) -> io::Result<()> {
        state_files::adopt(&self.lists(digest), file.try_clone()?)
    }

    /// Makes stored lists count as new, so that they are not pruned before their job exists.
    ///
    /// # Errors
    /// The system's error.
    pub fn renew_lists(&self, digest: &[u8; 32]) -> io::Result<()> {
        File::open(self.lists(digest))?.set_modified(SystemTime::now())
    }

    fn store(&self, write: impl FnOnce(&mut File) -> io::Result<[u8; 32]>) -> io::Result<[u8; 32]> {
        static TEMPORARIES: AtomicU64 = AtomicU64::new(0);
        self.create()?;
        let temporary = self.0.join(format!("{}.new", TEMPORARIES.fetch_add(1, Ordering::Relaxed)));
        let mut file = File::create(&temporary)?;
        let stored = write(&mut file).and_then(|digest| {
            file.sync_all()?;
            fs::rename(&temporary, self.lists(&digest))?;
            File::open(&self.0)?.sync_all()?;
            Ok(digest)
        });
        // If the removal fails too, the file is pruned later.
        stored.inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    /// Releases all attachments of a node that has its files in memory.
    pub fn release(&self) {
        state_files::release_below(&self.0);
    }

    /// Removes the files that are at least `age` old, except those in `needed`.
    pub fn prune(&self, age: Duration, needed: &[PathBuf]) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let elapsed = entry.metadata().ok().and_then(|found| found.modified().ok()?.elapsed().ok());
            if elapsed.is_some_and(|elapsed| elapsed >= age) && !needed.contains(&entry.path()) {
                // The next pruning tries again.
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}
