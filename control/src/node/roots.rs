//! Pins the local roots of a job when control accepts it ([`dwcp_sys::roots`]), and removes the files that hold the
//! pins when the job has ended. A job may wait for hours before its first attempt, and a file system may be unmounted
//! meanwhile.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use dwcp_abi::ipc::PinPaths;
use dwcp_api::{Direction, PathText};
use dwcp_sys::roots::{JobFiles, JobRoot, MountTable, PathClient, Role, Storing};
use tokio::sync::oneshot;

use crate::jobs::{JobRequest, PinnedAt, join_paths};
use crate::node::Node;

/// The directories of the node.
#[derive(Debug, Clone)]
pub(crate) struct Roots {
    pub(crate) state: PathBuf,
    pub(crate) runtime: PathBuf,
}

impl Node {
    /// Pins the local roots of a job that an operator has submitted or confirmed.
    pub(crate) async fn pin_roots(self: &Arc<Self>, job: u64, request: &JobRequest) {
        let Some(roots) = &self.files.roots else { return };
        if roots.pin(job, request).await {
            self.change(|state, _| state.jobs.handle_pinned(job, PinnedAt::Owner));
        }
        if self.lock().jobs.watch(job).is_none() {
            // The job ended before its roots were pinned, so release them here.
            roots.release(job);
        }
    }

    /// Has the dataplane remember the mount points of a schedule's local paths, as a run would.
    pub(crate) async fn remember_mounts(&self, paths: &[PathText], direction: Direction) -> io::Result<()> {
        let Some(roots) = &self.files.roots else { return Ok(()) };
        let (runtime, paths) = (roots.runtime.clone(), join_paths(paths));
        let remember = move || {
            let request =
                PinPaths { job: 0, are_sources: direction == Direction::Send, deletes: false, paths: &paths };
            PathClient::connect(&runtime, PIN_TIMEOUT)?.remember(request)
        };
        tokio::task::spawn_blocking(remember).await?
    }

    /// Stores the pins of a watch's sources for the dataplane. This must precede the creation of each of its jobs.
    pub(crate) async fn store_watch_pins(&self, key: u64, pins: Vec<u8>) -> io::Result<()> {
        let files = JobFiles::of_watched_sources(&self.files.state_dir, key);
        tokio::task::spawn_blocking(move || files.replace_encoded(&pins)).await?
    }
}

impl Roots {
    /// Pins the roots, or gives up waiting after [`PIN_TIMEOUT`]. Roots without a pin get one at their first attempt.
    /// Returns whether the job has stored pins.
    async fn pin(&self, job: u64, request: &JobRequest) -> bool {
        if request.is_stream() {
            return false;
        }
        let (paths, role) = match request.direction {
            Direction::Send => (request.sources.clone(), Role::Source),
            Direction::Fetch => (vec![request.destination.clone()], Role::Destination),
        };
        let roots = self.clone();
        let deletes = request.options.tree.has(dwcp_abi::wire::TreeOptions::DELETE);
        let (done, result) = oneshot::channel();
        // Use a separate thread. The runtime waits for its own threads when control stops, so a hung mount must not
        // block one of them.
        let spawned = thread::Builder::new().name("pin".to_owned()).spawn(move || {
            let pinned = roots.pin_now(job, &paths, role, deletes);
            // Nothing is stored if no root can be examined.
            drop(done.send(pinned.and_then(|()| JobFiles::local(&roots.state, job).load())));
        });
        let pinned = match spawned {
            Ok(_) => match tokio::time::timeout(PIN_TIMEOUT, result).await {
                Ok(Ok(pinned)) => pinned,
                Ok(Err(_)) | Err(_) => Err(io::ErrorKind::TimedOut.into()),
            },
            Err(error) => Err(error),
        };
        if let Err(error) = &pinned {
            tracing::warn!(component = "jobs", job, %error, "the paths of a transfer are not pinned yet");
        }
        matches!(pinned, Ok(Some(_)))
    }

    /// Prefers the dataplane's view of the paths, and falls back to control's own.
    fn pin_now(&self, job: u64, paths: &[PathText], role: Role, deletes: bool) -> io::Result<()> {
        if let Ok(mut client) = PathClient::connect(&self.runtime, PIN_TIMEOUT) {
            let are_sources = role == Role::Source;
            match client.pin(PinPaths { job, are_sources, deletes, paths: &join_paths(paths) }) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {}
                // Do not fall back after a timeout, because the dataplane is still working on the request.
                pinned => return pinned,
            }
        }
        let roots: Vec<JobRoot> = paths.iter().map(|path| JobRoot::local(path.as_bytes(), role)).collect();
        JobFiles::local(&self.state, job).pin(&roots, &MountTable::read()?, Storing::Synced)?.stored
    }

    /// Removes the pin files of a job whose final state is durable.
    pub(crate) fn release(&self, job: u64) {
        remove(&self.state, job);
    }

    /// Removes the pin files of finished jobs, which a crash may have left behind.
    pub(crate) fn retain(&self, is_unfinished: impl Fn(u64) -> bool) {
        let ended = JobFiles::local_jobs(&self.state).into_iter().filter(|job| !is_unfinished(*job));
        ended.for_each(|job| remove(&self.state, job));
    }
}

fn remove(state: &Path, job: u64) {
    if let Err(error) = JobFiles::local(state, job).remove() {
        tracing::warn!(component = "jobs", job, %error, "the files of a finished transfer cannot be removed");
    }
}

/// This timeout is much shorter than the command's own timeout for the response.
const PIN_TIMEOUT: Duration = Duration::from_secs(3);
