//! Pins the local roots of a job when control accepts it ([`dwcp_sys::roots`]), and removes the files that hold the
//! pins when the job has ended. A job may wait for hours before its first attempt, and a file system may be unmounted
//! meanwhile.
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use dwcp_abi::ipc::PinPaths;
use dwcp_api::{Direction, PathText};
use dwcp_sys::roots::{JobFiles, JobRoot, MountTable, PathClient, Role, Storing};
use tokio::sync::oneshot;

use crate::jobs::{JobRequest, join_paths};

/// The directories of the node.
#[derive(Debug, Clone)]
pub(crate) struct Roots {
    pub(crate) state: PathBuf,
    pub(crate) runtime: PathBuf,
}

impl Roots {
    /// Pins the roots, or gives up waiting after [`PIN_TIMEOUT`]. Roots without a pin get one at their first attempt.
    pub(crate) async fn pin(&self, job: u64, request: &JobRequest) {
        if request.is_stream() {
            return;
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
        let spawned = thread::Builder::new()
            .name("pin".to_owned())
            .spawn(move || drop(done.send(roots.pin_now(job, &paths, role, deletes))));
        let pinned = match spawned {
            Ok(_) => match tokio::time::timeout(PIN_TIMEOUT, result).await {
                Ok(Ok(pinned)) => pinned,
                Ok(Err(_)) | Err(_) => Err(io::ErrorKind::TimedOut.into()),
            },
            Err(error) => Err(error),
        };
        if let Err(error) = pinned {
            tracing::warn!(component = "jobs", job, %error, "the paths of a transfer are not pinned yet");
        }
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
