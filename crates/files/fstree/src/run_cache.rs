//! Files in which one run of a job leaves hints for the next. They are not flushed, and any of them may be missing, outdated
//! or damaged, so a reader must verify whatever it derives from them. No error of a cache fails a job.
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::time::Duration;

use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::linkat;

/// One file of a cache directory. It need not exist.
#[derive(Debug, Clone)]
pub struct RunCache {
    directory: PathBuf,
    name: blake3::Hash,
}

impl RunCache {
    /// The file that these values identify.
    #[must_use]
    pub fn new(directory: PathBuf, parts: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        Self { directory, name: hasher.finalize() }
    }

    /// Another file, which belongs to this one.
    #[must_use]
    pub fn with(&self, part: &[u8]) -> Self {
        Self::new(self.directory.clone(), &[self.name.as_bytes(), part])
    }

    fn path(&self) -> PathBuf {
        self.directory.join(&self.name.to_hex()[..32])
    }

    pub(crate) fn open(&self) -> io::Result<File> {
        File::open(self.path())
    }

    /// The content, which is empty if it cannot be read or exceeds the limit.
    #[must_use]
    pub fn read(&self, bytes_max: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.open().and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)) {
            Ok(length) if length <= bytes_max => bytes,
            Ok(_) | Err(_) => Vec::new(),
        }
    }

    /// Replaces the content. After an error, the next run finds the old content or none.
    pub fn write(&self, bytes: &[u8]) {
        match self.create().and_then(|file| Self::write_at(&file, bytes, 0).map(|()| file)) {
            Ok(file) => self.replace(&file),
            Err(error) => self.report(&error),
        }
    }

    /// Creates a file without a name, so that a job that copies the home directory meets no temporary file.
    pub(crate) fn create(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        File::options().write(true).custom_flags(OFlag::O_TMPFILE.bits()).mode(0o600).open(&self.directory)
    }

    /// Writes to a file from [`Self::create`], unless its disk is nearly full. The destination may need that space.
    pub(crate) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let disk = fstatvfs(file)?;
        if disk.blocks_available().saturating_mul(disk.fragment_size()) < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(bytes, offset)
    }

    /// Gives this name to a file from [`Self::create`].
    pub(crate) fn replace(&self, file: &File) {
        let (unnamed, path) = (format!("/proc/self/fd/{}", file.as_raw_fd()), self.path());
        // If the old file stays, the link reports that.
        drop(fs::remove_file(&path));
        let linked = linkat(AT_FDCWD, unnamed.as_str(), AT_FDCWD, &path, AtFlags::AT_SYMLINK_FOLLOW);
        if let Err(error) = linked.map_err(io::Error::from).and_then(|()| self.prune()) {
            self.report(&error);
        }
    }

    pub(crate) fn report(&self, error: &io::Error) {
        tracing::debug!(%error, directory = %self.directory.display(), "cannot keep a cache for the next run");
    }

    /// Removes the files that exceed the limits, oldest first.
    fn prune(&self) -> io::Result<()> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok()?;
            let status = entry.metadata().ok()?;
            // A file from before a step of the clock counts as new.
            Some((status.modified().ok()?.elapsed().unwrap_or_default(), status.len(), entry.path()))
        };
        let mut files = Vec::from_iter(fs::read_dir(&self.directory)?.filter_map(describe));
        files.sort();
        let mut bytes = 0;
        for (index, (age, length, path)) in files.into_iter().enumerate() {
            bytes += length;
            if index >= FILES_MAX || bytes > BYTES_MAX || age > AGE_MAX {
                // Another job may have removed it.
                drop(fs::remove_file(path));
            }
        }
        Ok(())
    }
}

const FILES_MAX: usize = 512;
const BYTES_MAX: u64 = 256 << 20;
/// A monthly job still finds its cache.
const AGE_MAX: Duration = Duration::from_secs(40 * 86_400);
const FREE_BYTES_MIN: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn old_files_and_those_beyond_the_limits_are_removed() {
        let space = tempfile::tempdir().unwrap();
        let cache = |number: usize| RunCache::new(space.path().to_owned(), &[&number.to_le_bytes()]);
        let add = |number: usize, length: u64, age: Duration| {
            let file = File::create(cache(number).path()).unwrap();
            file.set_len(length).unwrap();
            file.set_modified(SystemTime::now() - age).unwrap();
        };
        let hours = |count: u64| Duration::from_secs(count * 3600);
        add(1, 1, AGE_MAX + hours(1));
        cache(0).prune().unwrap();
        assert!(cache(1).open().is_err());
        add(2, BYTES_MAX / 2, hours(3));
        add(3, BYTES_MAX / 2 + 1, hours(2));
        cache(0).prune().unwrap();
        assert_eq!([2, 3].map(|number| cache(number).open().is_ok()), [false, true]);
        (4..4 + FILES_MAX).for_each(|number| add(number, 1, hours(1)));
        cache(0).prune().unwrap();
        assert!(cache(3).open().is_err());
        assert_eq!(fs::read_dir(space.path()).unwrap().count(), FILES_MAX);
    }
}
