//! `dwcp store` and `dwcp fetch @NAME`.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::{Duration, Instant};

use dwcp_abi::options::{FETCH_DATASET, STORE};
use dwcp_api::client::{Client, ClientError};
use dwcp_api::{
    CopyState, Dataset, DatasetState, ExtendedDatasetFetch, ExtendedStoreRequest, OrderPartState, OrderState,
    Problem, StoreRequest,
};
use dwcp_rsync::Origin;

use super::{CHANGE_TIMEOUT, POLL_INTERVAL, SCAN_TIMEOUT, print, text};
use crate::arguments::{Fetch, OrderFollowing, Store};
use crate::commands::fleet::orders;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::progress::Display;
use crate::remote_path::local;
use crate::signals::Interrupts;
use crate::{bwlimit, units};

pub(crate) async fn store(context: &Context, arguments: &Store) -> Result<Code, CliError> {
    let mut resolved = arguments.rsync.resolve_for_order(STORE)?;
    let path = orders::select(&mut resolved, arguments.path.as_bytes().to_vec(), Origin::FileSystem)?;
    let request = StoreRequest {
        path: absolute(OsStr::from_bytes(&path))?,
        name: arguments.name.clone(),
        holders: arguments.holders.as_ref().map(ToString::to_string),
        copies: Some(arguments.copies),
        spread: arguments.spread,
        readers: arguments.readers.as_ref().map(ToString::to_string),
        lifetime_s: arguments.lifetime.map(|lifetime| lifetime.as_secs()),
        by: arguments.by.map(|by| by.to_string()),
        best_effort: arguments.best_effort,
        priority: arguments.priority,
    };
    let mut request = ExtendedStoreRequest::from(request);
    request.options = resolved.options;
    request.options.bandwidth_limit = arguments.bwlimit.clone().unwrap_or_default();
    request.sync = resolved.sync;
    let recovery = format!(
        "the data may still be stored, so keep the source. Once there is a quorum, see `dwcp datasets show {0}`; if \
         it stays unavailable, run `dwcp datasets remove {0}` and repeat this command",
        request.name
    );
    let stored = context.client_with_timeout(SCAN_TIMEOUT)?.store_with_options(&request).await;
    let dataset = stored.map_err(|error| orders::submission_error(error, &recovery))?;
    let (name, size) = (plain(&dataset.name), units::bytes(dataset.bytes));
    let order = dataset.order.map(|id| format!(" (order {id})")).unwrap_or_default();
    context.note(&format!("storing {name}: {size} to {}{order}", text::holders(&dataset)));
    if arguments.holders.is_none() {
        context.note(&format!(
            "  only today's pools may hold its copies; to allow later ones, run `dwcp datasets change {name} --where all`"
        ));
    }
    if arguments.detach {
        context.note(&format!("  keep the source until `dwcp datasets show {name}` reports it as healthy"));
        return print(context, &dataset, String::new);
    }
    let (client, mut interrupts) = (context.polling(&context.client()?), Interrupts::new()?);
    let mut display = Display::new(context, arguments.progress);
    let first_order = dataset.order;
    let ended = tokio::select! {
        ended = wait(&client, dataset, &mut display) => ended.map(Ok),
        code = interrupts.next() => Ok(Err(code)),
        () = orders::wait_limit(arguments.max_wait) => Ok(Err(Code::Unfinished)),
    };
    display.clear();
    let dataset = match ended? {
        Ok(dataset) => dataset,
        Err(code) => {
            context.note(&format!("{name} is still being stored; see `dwcp datasets show {name}`"));
            return Ok(code);
        }
    };
    if display.is_json() {
        output::json_line(&dataset)?;
    } else {
        print(context, &dataset, || {
            format!("{name}: {size}, {} on {}\n", text::copies(&dataset), text::holders(&dataset))
        })?;
    }
    if let Some(id) = first_order {
        orders::check_omissions(&client, id).await?;
    }
    if dataset.state == DatasetState::Healthy {
        return Ok(Code::Ok);
    }
    let hint = "the holders add the missing copies as soon as a pool qualifies; see `dwcp datasets pools`";
    Err(CliError::new(Code::Partial, format!("{name} has fewer copies than its rule asks for"))
        .with_hint(hint))
}

/// Waits until the data set has all its copies, or no further copy is on its way.
async fn wait(client: &Client, mut dataset: Dataset, display: &mut Display) -> Result<Dataset, CliError> {
    let (order, mut active_at, mut ticked_at) = (dataset.order, Instant::now(), Instant::now());
    while dataset.state != DatasetState::Healthy {
        let total = dataset.bytes.saturating_mul(dataset.copies_wanted.into());
        let done =
            dataset.copies.iter().fold(0_u64, |sum, copy| sum.saturating_add(copy.bytes_done)).min(total);
        let line = format!("{} of {}, {}", units::bytes(done), units::bytes(total), text::copies(&dataset));
        // If stdout is closed before the outcome is known, the command must not report success.
        let shown = display.show(&dataset, done, total, line);
        shown.map_err(|_| {
            CliError::general("cannot print the progress; the data set is still being stored")
        })?;
        if ticked_at.elapsed() >= Duration::from_secs(1) {
            ticked_at = Instant::now();
            display.tick();
        }
        if dataset.copies.iter().any(|copy| copy.state == CopyState::Incoming) {
            active_at = Instant::now();
        } else if active_at.elapsed() >= REPAIR_TIMEOUT {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        dataset = match client.dataset(&dataset.id).await {
            Err(ClientError::Refused(problem)) if problem.kind == Problem::UNKNOWN_DATASET => {
                return Err(failure(client, &dataset.name, order).await);
            }
            result => result.map_err(CliError::unobserved(
                "the data set is still being stored; keep the source until `dwcp datasets` reports it as healthy",
            ))?,
        };
    }
    if dataset.state == DatasetState::Unavailable {
        return Err(failure(client, &dataset.name, order).await);
    }
    Ok(dataset)
}

/// The error for a data set of which no copy was created, with the first cause that its order reports.
async fn failure(client: &Client, name: &str, order: Option<u64>) -> CliError {
    let order = match order {
        Some(id) => client.order(id).await.ok(),
        None => None,
    };
    let mut parts = order.iter().flat_map(|order| order.sources.iter().chain(&order.receivers));
    let cause = parts.find_map(|part| Some(format!("{}: {}", part.name, part.error.as_ref()?)));
    let cause = cause.unwrap_or_else(|| "it was cancelled or removed, or has expired".to_owned());
    CliError::general(plain(&format!("{name} was not stored: {cause}")))
}

/// Whether the operands of `fetch` name a data set. A peer's name cannot start with `@`.
pub(crate) fn is_dataset(arguments: &Fetch) -> bool {
    arguments.places.first().is_some_and(|first| first.as_encoded_bytes().starts_with(b"@"))
}

pub(crate) async fn fetch(context: &Context, arguments: &Fetch) -> Result<Code, CliError> {
    let ([source, destination], job) = (&arguments.places[..], &arguments.job) else {
        return Err(CliError::usage("a data set is fetched alone: write `dwcp fetch @NAME DEST`"));
    };
    if job.streams.is_some() || job.by.is_some() || job.idempotency_key.is_some() || destination == "-" {
        return Err(CliError::usage("a data set is fetched whole, into a directory")
            .with_hint("omit --streams, --by and --idempotency-key, and name a directory"));
    }
    let resolved = job.rsync.resolve_for_order(FETCH_DATASET)?;
    let mut request = ExtendedDatasetFetch::default();
    request.into = absolute(destination)?;
    request.priority = job.priority;
    request.options = resolved.options;
    request.options.bandwidth_limit = bwlimit::parse_with_units(&job.bwlimit)
        .map_err(|why| CliError::usage(format!("--bwlimit: {why}")))?;
    request.safeguards = resolved.safeguards;
    request.sync = resolved.sync;
    let client = context.client_with_timeout(CHANGE_TIMEOUT)?;
    let name = &source.to_string_lossy()[1..];
    let in_doubt =
        |error| orders::submission_error(error, "the fetch may still run: see `dwcp orders --local`");
    let mut order = client.fetch_dataset_with_options(name, &request).await.map_err(in_doubt)?;
    if job.detach {
        return print(context, &order, || format!("{}\n", order.id));
    }
    let started = Instant::now();
    let following = || OrderFollowing {
        succeed_at: None,
        max_wait: arguments.max_wait.map(|limit| limit.saturating_sub(started.elapsed())),
        common: job.following,
    };
    for _ in 0..RESUBMISSIONS_MAX {
        let result = orders::follow(context, order.id, following(), orders::OnAbsence::Wait).await;
        if result.is_ok() || !has_new_holder(&client, name, order.id).await {
            return result;
        }
        context.note("fetching the rest from a holder that has received its copy since");
        order = client.fetch_dataset_with_options(name, &request).await.map_err(in_doubt)?;
    }
    orders::follow(context, order.id, following(), orders::OnAbsence::Wait).await
}

/// Whether a fetch has failed although a member that is not among its sources has an intact copy now.
async fn has_new_holder(client: &Client, name: &str, order: u64) -> bool {
    let Ok(order) = client.order(order).await else { return false };
    let Ok(dataset) = client.dataset(name).await else { return false };
    let is_participant =
        |member: &str| order.sources.iter().chain(&order.receivers).any(|part| part.name == member);
    let is_withdrawn = order.receivers.iter().any(|part| part.state == OrderPartState::Withdrawn);
    let has_failed = order.state == OrderState::Failed && !is_withdrawn;
    has_failed
        && dataset
            .copies
            .iter()
            .any(|copy| copy.state == CopyState::Verified && !is_participant(&copy.member))
}

/// An absolute path without `..`, which an order cannot contain. A trailing slash is kept.
fn absolute(argument: &OsStr) -> Result<String, CliError> {
    let path = local(argument)?;
    let text = String::from_utf8(path.as_bytes().to_vec());
    let text = text.map_err(|_| CliError::usage(format!("the path '{path}' is not UTF-8")))?;
    let with_slash = format!("{text}/");
    let Some(end) = with_slash.rfind("/../").map(|start| start + 3) else { return Ok(text) };
    let parent =
        std::fs::canonicalize(&text[..end]).map_err(|error| CliError::usage(format!("{path}: {error}")))?;
    let parent = parent.to_str().ok_or_else(|| CliError::usage(format!("the path '{path}' is not UTF-8")))?;
    Ok(format!("{}{}", parent.trim_end_matches('/'), if end == text.len() { "/" } else { &text[end..] }))
}

/// Limits the orders of one fetch, whose holders may keep changing.
const RESUBMISSIONS_MAX: usize = 3;
/// How long holders get to start a missing copy after the first order has ended.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(45);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_components_are_resolved_and_a_trailing_slash_is_kept() {
        for (argument, expected) in [("/a/b/", "/a/b/"), ("/proc/../a/b", "/a/b"), ("/proc/sys/..", "/proc/")]
        {
            assert_eq!(absolute(argument.as_ref()).unwrap(), expected);
        }
    }
}
