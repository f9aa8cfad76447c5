//! Starts the runs that are due, and checks the schedules that are new. It reads the wall clock every second, because a
//! timer would miss a jump of the clock or a suspend.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{Direction, SafeguardedRequest};
use dwcp_config::ScheduledJob;

use super::run::{Runner, Start};
use super::{SchedulesHandle, check};

/// Runs until the process exits.
pub(crate) async fn run(handle: Arc<SchedulesHandle>) {
    tokio::spawn(keep_checking(Arc::clone(&handle)));
    loop {
        // A run must find the job that it has left behind. The node's health reports a store that fails.
        let is_recovered = handle.node.lock().jobs.is_recovered();
        if is_recovered && handle.refresh().await.is_ok() {
            start_runs(&handle);
            drop(handle.store().await);
        }
        tokio::time::sleep(TICK).await;
    }
}

fn start_runs(handle: &Arc<SchedulesHandle>) {
    let now_ms = handle.node.now().unix_ms;
    let (mut interrupted, mut due) = (Vec::new(), Vec::new());
    for entry in handle.table().configured() {
        if entry.history.current.is_some() && entry.runner.is_none() {
            interrupted.push(entry.job.name.clone());
        } else if entry.is_due(now_ms) {
            due.push(entry.job.name.clone());
        }
    }
    interrupted.iter().for_each(|name| Runner::spawn(handle, name, Start::AfterRestart));
    // While the node is drained, a run stays due, so that its commands do not run long before its transfer.
    if !due.is_empty() && admits_jobs(handle).is_ok() {
        for name in &due {
            start(handle, name);
        }
    }
}

pub(super) fn admits_jobs(handle: &SchedulesHandle) -> Result<(), dwcp_resilience::Refusal> {
    let is_enabled = handle.node.settings().config.enabled;
    handle.node.lock().jobs.admit(is_enabled)
}

/// Starts a run now. Returns false if one is in progress.
pub(super) fn start(handle: &Arc<SchedulesHandle>, name: &str) -> bool {
    let now_ms = handle.node.now().unix_ms;
    let is_started =
        handle.table().change(name, |entry| entry.history.start(&entry.job, now_ms)) == Some(true);
    if is_started {
        Runner::spawn(handle, name, Start::Fresh);
    }
    is_started
}

/// Finds the mistakes of a schedule now, and not in the night. A file system may hang, so this has a task of its own.
async fn keep_checking(handle: Arc<SchedulesHandle>) {
    loop {
        tokio::time::sleep(TICK).await;
        let unchecked = Vec::from_iter(
            handle.table().configured().filter(|it| it.is_unchecked).map(|it| Arc::clone(&it.job)),
        );
        if unchecked.is_empty() || !handle.node.lock().dataplane.is_attached() {
            continue;
        }
        for job in unchecked {
            let checked = check(&handle, &job).await;
            match &checked {
                Ok(request) => remember_mounts(&handle, &job, request).await,
                Err(error) => tracing::error!(
                    component = "schedules",
                    schedule = job.name,
                    error,
                    "a schedule cannot run"
                ),
            }
            handle.table().note_check(&job, checked.err());
        }
    }
}

/// Without this, a disk that is unmounted before the first run would become an empty snapshot.
pub(crate) async fn remember_mounts(
    handle: &SchedulesHandle,
    job: &ScheduledJob,
    request: &SafeguardedRequest,
) {
    let paths = match request.direction {
        Direction::Send => &request.sources[..],
        Direction::Fetch => std::slice::from_ref(&request.destination),
    };
    if let Err(error) = handle.node.remember_mounts(paths, request.direction).await {
        tracing::warn!(component = "schedules", schedule = job.name, %error, "the mounts of a schedule are not remembered yet");
    }
}

const TICK: Duration = Duration::from_secs(1);
