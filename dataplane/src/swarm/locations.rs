//! Resolves the local paths that control names for orders. Every function may block on the file system. An order does
//! not record the role of its caller, so none may touch the node's own files.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use dwcp_abi::ipc::swarm::LocalPath;
use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{Base, ExportDirectory, OwnFiles, Root, Source, refusal};
use nix::errno::Errno;
use nix::sys::statvfs::{Statvfs, statvfs};

use crate::identity::Fingerprint;
use crate::runtime_config::{Refusal, RuntimeConfig};

/// An owned [`LocalPath`].
#[derive(Debug, Clone)]
pub(super) struct Location {
    pub(super) export: Vec<u8>,
    pub(super) path: Vec<u8>,
    pub(super) privileged: bool,
    pub(super) may_read: bool,
    pub(super) config: Arc<RuntimeConfig>,
}

impl Location {
    pub(super) fn new(path: &LocalPath<'_>, config: &Arc<RuntimeConfig>) -> Self {
        let LocalPath { export, path, privileged, may_read } = *path;
        Self {
            export: export.to_vec(),
            path: path.to_vec(),
            privileged,
            may_read,
            config: Arc::clone(config),
        }
    }

    pub(super) fn is(&self, other: &LocalPath<'_>) -> bool {
        let (privileged, may_read) = (self.privileged, self.may_read);
        *other == LocalPath { export: &self.export, path: &self.path, privileged, may_read }
    }

    /// Whether both have the same path and rights, under the same configuration.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let Self { privileged, may_read, .. } = *other;
        self.is(&LocalPath { export: &other.export, path: &other.path, privileged, may_read })
            && Arc::ptr_eq(&self.config, &other.config)
    }

    /// The export's or the pool's directory itself.
    pub(super) fn whole(&self) -> Self {
        Self { path: Vec::new(), ..self.clone() }
    }

    pub(super) fn source(&self) -> Result<Source, Refusal> {
        let own_files = OwnFiles::for_reading(&self.config.own_paths);
        let export = if self.privileged { Base::PrivilegedExport } else { Base::Export };
        let base = match self.directory()? {
            None => Base::Restricted(own_files),
            Some(directory) => export(Arc::new(directory.without(own_files))),
        };
        Ok(Source { base, path: self.path.clone() })
    }

    pub(super) fn root(&self) -> Result<Root, Refusal> {
        let destination = self.path.clone();
        let own_files = OwnFiles::for_writing(&self.config.own_paths);
        Ok(match self.directory()? {
            None => Root::Restricted { destination, own_files },
            Some(directory) => Root::Export { directory: directory.without(own_files), destination },
        })
    }

    /// Opens the pool for its owner `node`, and claims it if it has no owner.
    pub(super) fn pool(&self, node: &Fingerprint) -> Result<dwcp_order_storage::Pool, Refusal> {
        let pool = self.unclaimed_pool()?;
        pool.claim(node).map_err(|error| refusal_of(&error))?;
        Ok(pool)
    }

    /// Like [`Self::pool`], to list or serve copies. A pool without an owner stays readable if it cannot be claimed,
    /// because its file system is full or read-only.
    pub(super) fn readable_pool(&self, node: &Fingerprint) -> Result<dwcp_order_storage::Pool, Refusal> {
        self.pool(node).or_else(|_| self.check_pool(node).and_then(|()| self.unclaimed_pool()))
    }

    /// Fails if the directory is the pool of another node than `node`.
    pub(super) fn check_pool(&self, node: &Fingerprint) -> Result<(), Refusal> {
        self.unclaimed_pool()?.is_owned_by(node).map(drop).map_err(|error| refusal_of(&error))
    }

    fn unclaimed_pool(&self) -> Result<dwcp_order_storage::Pool, Refusal> {
        let outside = || Refusal::new(ErrorCode::Forbidden, "a stored copy must be inside a pool");
        Ok(dwcp_order_storage::Pool::new(Arc::new(self.directory()?.ok_or_else(outside)?)))
    }

    /// The name of a copy in its pool.
    pub(super) fn name(&self) -> String {
        String::from_utf8_lossy(&self.path).into_owned()
    }

    /// The file system of the path's nearest existing ancestor. The export itself must exist.
    pub(super) fn file_system(&self) -> Result<Statvfs, Refusal> {
        self.directory()?;
        let below = Path::new(OsStr::from_bytes(&self.path)).components();
        let below = below.filter(|component| *component != Component::RootDir);
        let mut path = Path::new("/").join(OsStr::from_bytes(&self.export));
        path.extend(
            below.take_while(|component| self.export.is_empty() || *component != Component::ParentDir),
        );
        let found = path
            .ancestors()
            .map(statvfs)
            .find(|result| !matches!(result, Err(Errno::ENOENT | Errno::ENOTDIR)));
        found
            .unwrap_or(Err(Errno::ENOENT))
            .map_err(|errno| refusal(errno, "determine the free space", &self.path))
    }

    fn directory(&self) -> Result<Option<ExportDirectory>, Refusal> {
        match (self.export.is_empty(), self.path.starts_with(b"/")) {
            (true, true) => Ok(None),
            (true, false) => {
                Err(Refusal::new(ErrorCode::Forbidden, "a path outside the exports must be absolute"))
            }
            (false, _) => self.config.open_export(&self.export, &self.path).map(Some),
        }
    }
}

/// Converts an error of the storage into the code and text for control.
pub(super) fn refusal_of(error: &dwcp_order_storage::Error) -> Refusal {
    error.cause()
}

pub(super) fn part_directory(state_directory: &Path, order: &[u8; 16]) -> PathBuf {
    orders_directory(state_directory).join(directory_name(order))
}

pub(super) fn orders_directory(state_directory: &Path) -> PathBuf {
    state_directory.join("swarms")
}

/// An order's key in hexadecimal.
pub(super) fn directory_name(order: &[u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(*order))
}
