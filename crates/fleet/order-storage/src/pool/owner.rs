//! Ties a pool to one node. If two nodes used one directory, each would count the other's files as a second copy, and
//! would delete "its own" as surplus.
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_abi::disk::POOL_OWNER_FILE;
use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::Escaped;
use dwcp_sys::identity::Fingerprint;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use super::{Pool, failure, open_file};
use crate::error::Error;

impl Pool {
    /// Makes `node` the owner if the pool has none. Of several nodes that try at the same moment, one succeeds.
    ///
    /// # Errors
    /// [`ErrorCode::Changed`] if another node owns the pool. Other errors mean that the directory is unusable.
    pub fn claim(&self, node: &Fingerprint) -> Result<(), Error> {
        if self.is_owned_by(node)? {
            return Ok(());
        }
        match self.create_owner_file(node) {
            // Another node or thread was faster. The file shows which.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.map_err(|error| failure(error, "create it in the pool", POOL_OWNER_FILE))?,
        }
        if self.is_owned_by(node)? {
            return Ok(());
        }
        Err(failure(Errno::ENOENT, "read it in the pool", POOL_OWNER_FILE))
    }

    /// Returns true if `node` owns the pool, and false if the pool has no owner.
    ///
    /// # Errors
    /// [`ErrorCode::Changed`] if another node owns the pool. Other errors mean that the directory is unusable.
    pub fn is_owned_by(&self, node: &Fingerprint) -> Result<bool, Error> {
        let unreadable = |error: io::Error| failure(error, "read it in the pool", POOL_OWNER_FILE);
        let file = match open_file(&*self.0, POOL_OWNER_FILE) {
            Err(Errno::ENOENT) => return Ok(false),
            opened => opened.map_err(|errno| unreadable(errno.into()))?,
        };
        let mut content = Vec::new();
        file.take(OWNER_BYTES_MAX).read_to_end(&mut content).map_err(unreadable)?;
        let owner = content.trim_ascii();
        if owner == node.to_string().as_bytes() {
            return Ok(true);
        }
        let text = format!(
            "the directory is the pool of another node ({}), and two nodes cannot share a pool; use another \
             directory or, if that node no longer uses this one, delete {POOL_OWNER_FILE} in it",
            Escaped(owner)
        );
        Err(Error::new(ErrorCode::Changed, text))
    }

    /// link(2) fails if the name exists, also on NFS, and gives the file its name only when it is complete.
    fn create_owner_file(&self, node: &Fingerprint) -> io::Result<()> {
        static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
        // Relaxed: the number only has to differ between threads.
        let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
        let digest = blake3::hash(&node.0).to_hex();
        let temporary = format!("{POOL_OWNER_FILE}.{}.{attempt}", &digest[..16]);
        // A crash of this node may have left the name. If it cannot be removed, the next call reports the cause.
        let _removed = self.unlink(&temporary);
        self.write_new(&temporary, node)?;
        let linked = linkat(&*self.0, temporary.as_str(), &*self.0, POOL_OWNER_FILE, AtFlags::empty());
        self.unlink(&temporary)?;
        match linked {
            // The file system has no hard links. `O_EXCL` is exclusive too, but a crash can leave an empty file.
            Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS) => self.write_new(POOL_OWNER_FILE, node)?,
            linked => linked?,
        }
        Ok(self.sync()?)
    }

    fn write_new(&self, name: &str, node: &Fingerprint) -> io::Result<()> {
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let mut file = File::from(openat(&*self.0, name, flags, Mode::from_bits_truncate(0o644))?);
        let written = file.write_all(format!("{node}\n").as_bytes()).and_then(|()| file.sync_all());
        if written.is_err() {
            // The error of the write is the one to report.
            let _removed = self.unlink(name);
        }
        written
    }

    fn unlink(&self, name: &str) -> Result<(), Errno> {
        unlinkat(&*self.0, name, UnlinkatFlags::NoRemoveDir)
    }
}

const OWNER_BYTES_MAX: u64 = 128;
