//! Compares the command's view of a local path with the dataplane's. A service has its own mount namespace: with
//! `PrivateTmp=` a fetch into `/tmp` would succeed and leave its file where the user never finds it.
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use dwcp_api::{Direction, TransferRequest};
use dwcp_sys::roots::PathClient;
use nix::errno::Errno;

use crate::context::Context;
use crate::exit::CliError;
use crate::output::plain;

/// The file system as the dataplane of this host sees it.
pub(crate) struct DataplaneView(Option<PathClient>);

impl DataplaneView {
    /// Nothing is compared if the daemon was named by its address, or if its dataplane does not respond.
    pub(crate) fn open(context: &Context) -> Self {
        Self::at(context.runtime_directory().as_deref())
    }

    /// The view of the dataplane that has this runtime directory.
    pub(crate) fn at(runtime: Option<&Path>) -> Self {
        Self(runtime.and_then(|runtime| PathClient::connect(runtime, TIMEOUT).ok()))
    }

    /// Whether the dataplane's stat(2) of `path` succeeds; `None` if the dataplane does not respond.
    pub(crate) fn stat(&mut self, path: &Path) -> Option<Result<(), Errno>> {
        self.identify(path).map(|result| result.map(drop))
    }

    /// The dataplane's process, user and group, in this command's namespaces.
    pub(crate) fn credentials(&self) -> Option<nix::sys::socket::UnixCredentials> {
        self.0.as_ref()?.credentials().ok()
    }

    /// Refuses a transfer whose local paths lead to different files for the dataplane than for this command.
    pub(crate) fn check(
        &mut self,
        request: &TransferRequest,
        backup_dir: Option<&Path>,
    ) -> Result<(), CliError> {
        let differing = match request.direction {
            Direction::Send => {
                let mut sources = request.sources.iter().map(|source| source.as_path());
                sources.find(|source| self.source_differs(source)).map(explain)
            }
            Direction::Fetch => {
                let destination = request.destination.as_path();
                let backups = backup_dir.map(|backups| destination.join(backups));
                self.compare_directory(destination).or_else(|| self.compare_directory(&backups?))
            }
        };
        differing.map_or(Ok(()), |why| Err(CliError::general(why).with_hint(FIX)))
    }

    /// Explains the difference if the dataplane sees a different directory at the nearest existing ancestor of `path`.
    /// The root directory is not compared. If no other ancestor exists on this host, the path is meant for a daemon in
    /// a container.
    pub(crate) fn compare_directory(&mut self, path: &Path) -> Option<String> {
        let directory = path.ancestors().find(|ancestor| ancestor.is_dir())?;
        (directory.parent().is_some() && self.differs(directory)).then(|| explain(directory))
    }

    /// A file may be replaced between the two stat calls, so it counts as different only if its directory differs too.
    fn source_differs(&mut self, source: &Path) -> bool {
        let is_directory = source.symlink_metadata().is_ok_and(|found| found.is_dir());
        let parent = if is_directory { None } else { source.parent() };
        self.differs(source) && parent.is_none_or(|parent| self.differs(parent))
    }

    /// Errors other than a missing path are left to the transfer, which reports them.
    fn differs(&mut self, path: &Path) -> bool {
        let Ok(ours) = path.metadata() else { return false };
        match self.identify(path) {
            Some(Ok(theirs)) => theirs != (ours.dev(), ours.ino()),
            Some(Err(errno)) => matches!(errno, Errno::ENOENT | Errno::ENOTDIR),
            None => false,
        }
    }

    /// The device and inode number of `path` for the dataplane.
    fn identify(&mut self, path: &Path) -> Option<Result<(u64, u64), Errno>> {
        let response = self.0.as_mut()?.stat(path);
        if response.is_err() {
            // A late response would be mistaken for the response to the next request.
            self.0 = None;
        }
        response.ok()
    }
}

fn explain(path: &Path) -> String {
    format!(
        "the dataplane does not see the same {} as this command: it runs in another mount namespace (PrivateTmp=, \
         ProtectHome=, or a container)",
        plain(&path.to_string_lossy())
    )
}

/// What to do about a difference.
pub(crate) const FIX: &str = "run `sudo dwcp grant PATH`, with --write for a destination, or use a directory that both see, such as one below /srv";
const TIMEOUT: Duration = Duration::from_secs(3);
