//! The words for releases that `releases`, `orders` and the fleet view share. Control characters are escaped.
use std::collections::BTreeSet;

use dwcp_api::{Order, Release, ReleaseDestination, ReleaseSite, ReleaseSiteState};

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
