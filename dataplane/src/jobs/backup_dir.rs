//! Resolves the `--backup-dir` and `--link-dest` of a receiving job. As in rsync, a relative path starts at the
//! destination directory. The backup directory of a peer's job must lie in the same export as the destination.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::Access;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{JobKey, Owner};
use dwcp_sys::roots::{JobRoot, Role};

use super::backup_rules::{BackupCandidate, refused};
use crate::runtime_config::{Refusal, RuntimeConfig};
use crate::shared::SharedState;
use dwcp_fstree::{BackupDir, Escaped, Root, refusal};

/// The request of one job.
pub(super) struct BackupRequest<'a> {
    pub(super) job: JobKey,
    /// The destination, whose restrictions apply to the directory too.
    pub(super) root: &'a Root,
    pub(super) destination: &'a JobRoot,
    /// The destination is an existing file, so a relative path starts at its parent.
    pub(super) replaces_file: bool,
    /// The value of the option.
    pub(super) path: &'a [u8],
    pub(super) journal: PathBuf,
}

impl BackupRequest<'_> {
    pub(super) fn resolve(self, node: &SharedState) -> Result<BackupDir, Refusal> {
        let root = match self.destination.export {
            Some(_) => self.in_export(node)?,
            None => self.local(self.joined_to(&self.destination.path))?,
        };
        let config = node.config();
        let name = self.destination.export.as_ref().and_then(|_| config.export_name(&self.destination.name));
        let export = name.and_then(|name| config.exports.iter().find(|export| export.name == name));
        let candidate = BackupCandidate {
            given: self.path,
            root,
            destination: self.destination,
            export: export.map(|export| &export.path[..]),
            replaces_file: self.replaces_file,
            journal: self.journal.clone(),
        };
        let backups = candidate.admit(&config)?;
        if self.is_unnamed(&config, &backups.canonical) {
            return Err(self.refused(UNNAMED));
        }
        Ok(backups)
    }

    /// Resolves the path as a directory of `--link-dest` or a similar `option`. A peer must be allowed to read and write
    /// there, because a link gives it the same file.
    pub(super) fn resolve_link_dest(self, node: &SharedState, option: &str) -> Result<Root, Refusal> {
        if self.destination.export.is_none() {
            let refused =
                |code, why: &str| Refusal::new(code, format!("{option} {}: {why}", Escaped(self.path)));
            // The kernel cannot resolve `..` below a destination that does not exist yet.
            let path = JobRoot::local(&bytes(self.joined_to(&self.destination.path)), Role::Destination)
                .canonical()
                .map_err(|error| refused(ErrorCode::Io, &error.to_string()))?;
            if self.is_unnamed(&node.config(), &path) {
                return Err(refused(ErrorCode::Forbidden, UNNAMED));
            }
            return self.local(path);
        }
        let outside =
            format!("{option} {}: it lies outside the export of the destination", Escaped(self.path));
        let path = self.as_peer_path().ok_or(Refusal::new(ErrorCode::Forbidden, outside))?;
        let (config, peer) = (node.config(), node.peer_name(self.job.peer));
        config.source(&peer, &path)?;
        Ok(config.destination(&peer, &path)?.0)
    }

    fn local(&self, path: PathBuf) -> Result<Root, Refusal> {
        self.root.with_destination(bytes(path)).map_err(|errno| refusal(errno, "open it", self.path))
    }

    /// Whether a temporary node's peer asks for a canonical path outside those that it may write.
    fn is_unnamed(&self, config: &RuntimeConfig, path: &Path) -> bool {
        let temporary = if self.job.owner == Owner::Remote { config.temporary.as_ref() } else { None };
        let covers = |named: &Vec<u8>| {
            JobRoot::local(named, Role::Destination).canonical().is_ok_and(|named| path.starts_with(named))
        };
        // A confined peer has an ordinary export instead of named paths.
        temporary
            .is_some_and(|temporary| temporary.confinement.is_none() && !temporary.write.iter().any(covers))
    }

    /// The path as a peer would name it; none if it is relative and leaves the destination's export.
    fn as_peer_path(&self) -> Option<Vec<u8>> {
        if self.path.starts_with(b"/") {
            return Some(self.path.to_vec());
        }
        let JobRoot { name, path: below, .. } = self.destination;
        let export = name.strip_suffix(&below[..])?;
        let below = normalized(&bytes(self.joined_to(below)))?;
        Some([export.strip_suffix(b"/").unwrap_or(export), b"/", &below].concat())
    }

    fn in_export(&self, node: &SharedState) -> Result<Root, Refusal> {
        let outside = || self.refused("it lies outside the export of the destination");
        let (name, path) = (&self.destination.name, self.as_peer_path().ok_or_else(outside)?);
        let (config, peer) = (node.config(), node.peer_name(self.job.peer));
        match config.directories(&peer, &[name.clone(), path.clone()], Access::Write).as_deref() {
            Ok([of_destination, of_backups]) if of_destination == of_backups => {
                Ok(config.destination(&peer, &path)?.0)
            }
            Ok(_) | Err(_) => Err(outside()),
        }
    }

    fn joined_to(&self, destination: &[u8]) -> PathBuf {
        let mut base = as_path(destination).to_owned();
        if self.replaces_file {
            base.pop();
        }
        base.join(as_path(self.path))
    }

    fn refused(&self, why: &str) -> Refusal {
        refused(self.path, why)
    }
}

/// A path below an export without `.` and `..`; none if it leaves the export.
fn normalized(path: &[u8]) -> Option<Vec<u8>> {
    let mut components = Vec::new();
    for component in path.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => components.truncate(components.len().checked_sub(1)?),
            name => components.push(name),
        }
    }
    Some(components.join(&b'/'))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn bytes(path: PathBuf) -> Vec<u8> {
    path.into_os_string().into_encoded_bytes()
}

const UNNAMED: &str = "it lies outside the paths that the command named";
