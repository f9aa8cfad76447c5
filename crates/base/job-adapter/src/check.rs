//! Validates a request before it becomes a job.
use dwcp_abi::wire::{
    FILTER_LIST_BYTES_MAX, FILTER_PATTERN_BYTES_MAX, FILTERS_MAX, JOB_SOURCES_MAX, TreeOptions, filter_rules,
};
use dwcp_api::{Direction, Filter, PathText, SafeguardedRequest};
use dwcp_config::Schedule;

use crate::encode::{fits_the_ring, fits_without_lists, join_filters};
use crate::{JobOptions, JobRequest, SyncRecord};

/// Why a request cannot become a job. The message names the field and the fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalid {
    /// A value has the wrong syntax.
    Malformed(String),
    /// A value exceeds a limit, or conflicts with another one.
    Unprocessable(String),
}

/// Validates a request and converts it. Also returns the lists that must be stored for the job, if there are any.
///
/// # Errors
/// [`Invalid`].
pub fn check_request(request: &SafeguardedRequest) -> Result<(JobRequest, Option<Vec<u8>>), Invalid> {
    request.check_sync().map_err(unprocessable)?;
    let (options, lists) = JobOptions::new(request).map_err(unprocessable)?;
    let mut job = JobRequest::new(request, options);
    check_options(&job)?;
    check_safeguards(&job)?;
    if job.is_stream() { check_stream(&job) } else { check_paths(&job) }?;
    if fits_without_lists(&job) {
        return Ok((job, lists));
    }
    let (sync, lists) =
        SyncRecord::encode(&request.sync, &request.sources, &job.sources[1..]).map_err(unprocessable)?;
    job.options.sync = sync;
    Ok((job, lists))
}

/// Validates that a job fits into one command.
///
/// # Errors
/// [`Invalid`].
pub fn check_size(request: &JobRequest) -> Result<(), Invalid> {
    if fits_the_ring(request) {
        return Ok(());
    }
    Err(unprocessable(
        "the first source, the destination and the options are too long for one transfer (16 KiB together): shorten them",
    ))
}

fn check_options(request: &JobRequest) -> Result<(), Invalid> {
    if request.options.streams > STREAMS_MAX {
        return Err(unprocessable(format!(
            "options.streams must be at most {STREAMS_MAX}; 0 = as configured"
        )));
    }
    if request.sources.is_empty() || request.sources.len() > JOB_SOURCES_MAX {
        return Err(unprocessable(format!("sources must be 1 to {JOB_SOURCES_MAX} paths")));
    }
    check_limit(&request.options.bandwidth_limit)?;
    check_patterns(&request.options.filters)?;
    check_filters(&join_filters(&request.options.filters))
}

fn check_safeguards(request: &JobRequest) -> Result<(), Invalid> {
    let safeguards = &request.options.safeguards;
    if request.is_stream() && !safeguards.is_empty() {
        return Err(unprocessable("safeguards do not apply to a stream (`-`): omit them"));
    }
    match safeguards.max_delete {
        Some(_) if !request.options.tree.has(TreeOptions::DELETE) => {
            Err(unprocessable("safeguards.max_delete needs options.delete"))
        }
        Some(u64::MAX) => Err(unprocessable(format!("safeguards.max_delete must be below {}", u64::MAX))),
        Some(_) | None => Ok(()),
    }
}

/// Validates a bandwidth limit or its schedule.
///
/// # Errors
/// [`Invalid`].
pub fn check_limit(text: &str) -> Result<(), Invalid> {
    let parsed: Result<Schedule, String> = text.parse();
    parsed.map(drop).map_err(|error| unprocessable(format!("bandwidth_limit: {error}")))
}

fn check_patterns(filters: &[Filter]) -> Result<(), Invalid> {
    match filters.iter().find_map(|filter| filter.check().err()) {
        Some(error) => Err(Invalid::Malformed(format!("options.filters: {error}"))),
        None => Ok(()),
    }
}

fn check_filters(list: &[u8]) -> Result<(), Invalid> {
    match filter_rules(list).find_map(Result::err) {
        Some(_) => Err(unprocessable(format!(
            "options.filters must be at most {FILTERS_MAX} patterns of at most {FILTER_PATTERN_BYTES_MAX} bytes, and \
             {FILTER_LIST_BYTES_MAX} bytes together; use fewer, more general patterns"
        ))),
        None => Ok(()),
    }
}

/// A stream is a single file with no metadata, so tree options do not apply.
fn check_stream(request: &JobRequest) -> Result<(), Invalid> {
    if request.sources.len() > 1 {
        return Err(unprocessable("a stream (`-`) must be the only source of a transfer"));
    }
    if request.options.tree != TreeOptions::NONE || !request.options.filters.is_empty() {
        return Err(unprocessable("tree options do not apply to a stream (`-`): omit them"));
    }
    Ok(())
}

/// Validates the local paths of a transfer of files.
///
/// # Errors
/// [`Invalid`].
pub fn check_paths(request: &JobRequest) -> Result<(), Invalid> {
    let is_absolute = |path: &&PathText| path.as_bytes().starts_with(b"/");
    let local: &[PathText] = match request.direction {
        Direction::Send => &request.sources,
        Direction::Fetch => std::slice::from_ref(&request.destination),
    };
    match local.iter().find(|path| !is_absolute(path)) {
        Some(path) => Err(unprocessable(format!("local paths must be absolute: {path}"))),
        None => Ok(()),
    }
}

fn unprocessable(detail: impl Into<String>) -> Invalid {
    Invalid::Unprocessable(detail.into())
}

const STREAMS_MAX: u16 = 1024;
