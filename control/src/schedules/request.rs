//! Turns an entry of `schedules:` into the request of a transfer, with the parser of `dwcp sync`.
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_api::{Direction, SafeguardedRequest};
use dwcp_config::ScheduledJob;
use dwcp_rsync::SyncArguments;

use super::SchedulesHandle;
use crate::hooks::Program;
use crate::transfers::routes::jobs::check_send;

/// Validates a job as far as that is possible without running it, and returns the request of a run. It reads the job's
/// rule files, so an edit applies to the next run. The error names the cause and the fix.
pub(crate) async fn check(
    handle: &SchedulesHandle,
    job: &Arc<ScheduledJob>,
) -> Result<SafeguardedRequest, String> {
    let (planned, spool) = (Arc::clone(job), spool_directory(handle, job));
    let planning = tokio::task::spawn_blocking(move || plan(&planned, &spool));
    let mut request = planning.await.map_err(|error| error.to_string())??;
    request.peer =
        check_send(&handle.transfers, &request).map_err(|refusal| refusal.detail().to_owned())?.peer;
    for (key, words) in [("before", &job.before), ("command", &job.command), ("after", &job.after)] {
        if let Some(program) = program(handle, job, &words.0) {
            program.locate().await.map_err(|error| format!("`{key}` ({}) {error}", words.0[0]))?;
        }
    }
    Ok(request)
}

/// One of the job's commands, unless it is empty.
pub(super) fn program(handle: &SchedulesHandle, job: &ScheduledJob, words: &[String]) -> Option<Program> {
    let (name, arguments) = words.split_first()?;
    let timeout = job.command_timeout.unwrap_or(ScheduledJob::COMMAND_TIMEOUT);
    let program = Program::new(name.into(), timeout, &handle.node.settings().config.exports);
    Some(program.with_arguments(arguments).with_variable("DWCP_SCHEDULE_NAME", &job.name))
}

/// The directory that holds the output of the job's command during a run.
pub(super) fn spool_directory(handle: &SchedulesHandle, job: &ScheduledJob) -> PathBuf {
    handle.node.files.state_dir.join("schedule-output").join(&job.name)
}

fn plan(job: &ScheduledJob, spool: &Path) -> Result<SafeguardedRequest, String> {
    let mut options = Vec::from_iter(job.sync_options().into_iter().map(OsString::from));
    let mut places = Vec::from_iter(job.sources.0.iter().map(OsString::from));
    let mut destination = job.destination.clone();
    if !job.output.is_empty() {
        // The output comes first, so that it wins against a source's file of its name. No rule may exclude it, and with
        // --relative its path starts after the `/./`.
        let spool = std::path::absolute(spool).map_err(|error| error.to_string())?;
        places.insert(0, [spool.as_os_str(), job.output.as_ref()].join("/./".as_ref()));
        options.insert(0, format!("--include=/{}", job.output).into());
        // A single file would otherwise take the name of the destination.
        if !destination.ends_with('/') {
            destination.push('/');
        }
    }
    places.push(destination.into());
    let request = SyncArguments::from_words(options, places).and_then(SyncArguments::into_scheduled_request);
    let request = request
        .map_err(|error| [error.message].into_iter().chain(error.hint).collect::<Vec<_>>().join("; "))?;
    let limits_size = request.sync.min_size.is_some() || request.sync.max_size.is_some();
    if !job.output.is_empty() && (request.direction == Direction::Fetch || limits_size) {
        return Err(
            "a command's output needs a destination at the peer, and no --min-size or --max-size".to_owned()
        );
    }
    Ok(request)
}
