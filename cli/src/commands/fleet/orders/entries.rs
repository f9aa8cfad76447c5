//! Reports the entries that an order has left out or deleted, or would delete.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_api::client::Client;
use dwcp_api::{Order, OrderDeletions, OrderPart, OrderPartState};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::{release_text, units};

/// The failure of a release, the receivers' notes and the entries that were left out, in the form of `dwcp send`.
pub(super) fn lines(order: &Order) -> Vec<String> {
    let mut notes = BTreeMap::<&String, Vec<String>>::new();
    for part in &order.receivers {
        part.notes.iter().for_each(|note| notes.entry(note).or_default().push(plain(&part.name)));
    }
    // An abort may precede the end of the failed site's part, so only the release is sure to have the hook's output.
    let failure = order.release.as_ref().and_then(|release| release.failure.as_ref());
    if let Some(output) = failure.and_then(|failure| failure.hook_output.as_deref()) {
        notes.retain(|note, _| note.strip_prefix("hook: ") != Some(output));
    }
    let mut lines: Vec<String> = failure.into_iter().flat_map(release_text::failure).collect();
    for (note, names) in notes {
        let is_common = names.len() == order.receivers.len();
        let place =
            if is_common { String::new() } else { format!("{}: ", release_text::first_names(&names)) };
        // The output of a hook has several lines.
        lines.extend(note.lines().map(|line| format!("note: {place}{}", plain(line))));
    }
    // The source leaves an entry out, so all receivers report the same ones.
    let Some(part) = with_omissions(order) else { return lines };
    for failure in &part.failures {
        let path = failure.path.as_ref().map(|path| format!("{path}: ")).unwrap_or_default();
        lines.push(format!("left out: {path}{}", plain(&failure.error)));
    }
    let unlisted = part.left_out.saturating_sub(part.failures.len() as u64);
    if unlisted > 0 {
        lines.push(format!("left out: and {unlisted} more"));
    }
    lines
}

/// `1 entry left out`, if any was.
pub(super) fn omissions(order: &Order) -> Option<String> {
    let part = with_omissions(order)?;
    // The count may arrive later than the end of the part.
    let count = if part.left_out == 0 { "entries".to_owned() } else { entries(part.left_out) };
    Some(format!("{count} left out"))
}

/// `deleted 3 entries`, with the greatest count if the receivers differ.
pub(super) fn deletions(order: &Order) -> Option<String> {
    let most = order.receivers.iter().filter_map(|part| part.deleted).max()?;
    let is_uniform = order.receivers.iter().all(|part| part.deleted == Some(most));
    Some(match (order.receivers.len(), is_uniform) {
        (1, _) => format!("deleted {}", entries(most)),
        (_, true) => format!("deleted {} at each", entries(most)),
        (_, false) => format!("deleted up to {} at a node", entries(most)),
    })
}

/// Fails with exit code 6, and names the entries, if the order that stored a data set has left any out.
pub(crate) async fn check_omissions(client: &Client, id: u64) -> Result<(), CliError> {
    let started = Instant::now();
    let hint = format!("the data set is stored; `dwcp orders show {id}` shows whether entries were left out");
    let mut order = client.order(id).await.map_err(CliError::unobserved(&hint))?;
    // A holder may list its copy a moment before its result reaches this node.
    while !order.receivers.iter().any(|part| part.state == OrderPartState::Done) {
        if order.state.is_final() || started.elapsed() >= RESULT_TIMEOUT {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        order = client.order(id).await.map_err(CliError::unobserved(&hint))?;
    }
    lines(&order).iter().for_each(|line| output::error(&format!("dwcp: {line}")));
    match omissions(&order) {
        None => Ok(()),
        Some(omissions) => Err(CliError::new(Code::Partial, format!("the data set is partial: {omissions}"))),
    }
}

/// Prints what a dry run would delete. Returns the quote's `code`, or fails as the order would at `--max-delete`.
pub(super) fn report_deletions(
    context: &Context,
    all: &[OrderDeletions],
    code: Code,
) -> Result<Code, CliError> {
    if !context.json {
        output::result(&all.iter().map(deletions_text).collect::<String>())?;
    }
    let exceeding: Vec<String> =
        all.iter().filter(|it| it.exceeds_max_delete).map(|it| plain(&it.member)).collect();
    if code != Code::Ok || exceeding.is_empty() {
        return Ok(code);
    }
    let code = if exceeding.len() == all.len() { Code::General } else { Code::Partial };
    let message =
        format!("--max-delete is exceeded at {}, so nothing would be deleted there", exceeding.join(", "));
    Err(CliError::new(code, message).with_hint("check the source, or raise the limit"))
}

fn deletions_text(deletions: &OrderDeletions) -> String {
    let member = plain(&deletions.member);
    let mut text = match deletions.count {
        Some(count) => format!("\n{member} would delete {}\n", entries(count)),
        None => format!("\n{member}: the deletions are not known\n"),
    };
    text.extend(deletions.paths.iter().map(|path| format!("  {path}\n")));
    let unlisted = deletions.count.unwrap_or(0).saturating_sub(deletions.paths.len() as u64);
    if unlisted > 0 {
        text.push_str(&format!("  and {unlisted} more\n"));
    }
    text.extend(deletions.notes.iter().map(|note| format!("  note: {}\n", plain(note))));
    text
}

/// A receiver that is done has an error only if entries were left out.
fn with_omissions(order: &Order) -> Option<&OrderPart> {
    let parts =
        order.receivers.iter().filter(|part| part.state == OrderPartState::Done && part.error.is_some());
    parts.max_by_key(|part| part.left_out)
}

fn entries(count: u64) -> String {
    units::count(count, "entry", "entries")
}

const RESULT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
