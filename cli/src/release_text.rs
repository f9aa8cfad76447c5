//! The words for releases that `releases`, `orders` and the fleet view share. Control characters are escaped.
use std::collections::BTreeSet;

use dwcp_api::{Order, Release, ReleaseDestination, ReleaseFailure, ReleaseSite, ReleaseSiteState};

use crate::deadline;
use crate::output::{Tone, plain};

/// `v42`, or else the start of the digest, or else `order 17`.
pub(crate) fn label(release: &Release) -> String {
    let known = release.name.as_deref().map(plain).or_else(|| short_digest(release));
    known.unwrap_or_else(|| format!("order {}", release.restores.unwrap_or(release.order)))
}

/// `release v42 (9f86d081884c)` or `rollback to v41 (60303ae22b99)`.
pub(crate) fn title(release: &Release) -> String {
    let kind = if release.restores.is_some() { "rollback to" } else { "release" };
    match (&release.name, short_digest(release)) {
        (Some(name), Some(digest)) => format!("{kind} {} ({digest})", plain(name)),
        (None, None) if release.restores.is_none() => "unnamed release".to_owned(),
        _ => format!("{kind} {}", label(release)),
    }
}

/// The title of the order's release, and the order that it reverts.
pub(crate) fn of_order(order: &Order) -> Option<String> {
    let Some(reverted) = order.reverts else { return order.release.as_ref().map(title) };
    Some(match order.release.as_ref().filter(|release| release.restores.is_some()) {
        Some(release) => format!("{}, revert of order {reverted}", title(release)),
        None => format!("revert of order {reverted}"),
    })
}

/// As [`of_order`], but only for a revert or a rollback, whose source and size would mislead.
pub(crate) fn of_rollback(order: &Order) -> Option<String> {
    let restores = order.release.as_ref().and_then(|release| release.restores);
    order.reverts.or(restores).and_then(|_| of_order(order))
}

pub(crate) fn short_digest(release: &Release) -> Option<String> {
    Some(plain(&release.digest.as_ref()?.chars().take(DIGEST_DIGITS).collect::<String>()))
}

/// `failed at lyon on TIME: REASON`, followed by the lines of the hook's output.
pub(crate) fn failure(failure: &ReleaseFailure) -> impl Iterator<Item = String> {
    let place =
        if failure.sites.is_empty() { String::new() } else { format!(" at {}", first_names(&failure.sites)) };
    let summary = format!("failed{place} on {}: {}", deadline::local_time(failure.at), failure.reason);
    [plain(&summary)].into_iter().chain(hook_lines(failure.hook_output.as_deref()))
}

pub(crate) fn hook_lines(output: Option<&str>) -> impl Iterator<Item = String> {
    output.unwrap_or_default().lines().map(|line| format!("hook: {}", plain(line)))
}

/// `lima, oslo and 3 more`
pub(crate) fn first_names(names: &[String]) -> String {
    let (first, others) = names.split_at(names.len().min(NAMES_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    first.join(", ") + &more
}

/// `hook failed`
pub(crate) fn state(site: &ReleaseSite) -> String {
    if site.held && site.state == ReleaseSiteState::Blocked {
        return "held".to_owned();
    }
    site.state.name().replace('_', " ")
}

pub(crate) fn tone(state: ReleaseSiteState) -> Option<Tone> {
    match state {
        ReleaseSiteState::HookFailed | ReleaseSiteState::Failed => Some(Tone::Bad),
        ReleaseSiteState::Loading | ReleaseSiteState::Ready | ReleaseSiteState::Current => None,
        _ => Some(Tone::Odd),
    }
}

/// The number of sites that differ at any destination.
pub(crate) fn sites_behind(destinations: &[ReleaseDestination]) -> u64 {
    let sites = destinations.iter().flat_map(|destination| &destination.sites);
    sites.filter(|site| site.differs()).map(|site| &site.name).collect::<BTreeSet<_>>().len() as u64
}

const DIGEST_DIGITS: usize = 12;
const NAMES_MAX: usize = 10;
