//! Applies a hold to the orders that spell its path differently: as an absolute path, through a symbolic link or by another
//! export. The records know only spellings, so the site resolves them. A hold of the very same path is part of the
//! assignment.
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::Ledger;
use dwcp_orchestration::release::are_nested;

use super::site::{access, is_permitted};
use super::words::shell_word;
use crate::fleet::Fleet;
use crate::fleet::orders::Access;
use crate::fleet::rights::{self, Grant, Operation};
use crate::fleet::state::orders::HoldLookup;
use crate::swarm::{LocalPath, PartOptions, SwarmError};

/// Whether a hold at another path covers an order's destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hold {
    /// None does.
    None,
    /// The paths are not resolved yet.
    Unknown,
    /// The hold of this path does.
    At(String),
}

/// The result of the last lookup for an order, unless the holds have changed since.
pub(crate) fn known_hold(fleet: &Fleet, ledger: &Ledger) -> Hold {
    let paths = other_held_paths(fleet, ledger);
    if paths.is_empty() {
        return Hold::None;
    }
    match fleet.orders.book().hold_lookups.get(&ledger.id).filter(|lookup| lookup.paths == paths) {
        Some(lookup) => lookup.covering.clone().map_or(Hold::None, Hold::At),
        None => Hold::Unknown,
    }
}

/// Whether an unfinished part needs a lookup. A held one repeats it, because a link or an export may change.
pub(crate) fn needs_lookup(fleet: &Fleet, ledger: &Ledger) -> bool {
    let is_old = |at: Instant| fleet.elapsed(at) >= LOOKUP_INTERVAL;
    match known_hold(fleet, ledger) {
        Hold::None => false,
        Hold::Unknown => true,
        Hold::At(_) => fleet.orders.book().hold_lookups.get(&ledger.id).is_none_or(|it| is_old(it.at)),
    }
}

/// Asks the disk which hold covers an order's destination now.
pub(crate) async fn look_up_hold(fleet: &Fleet, ledger: &Ledger) -> Hold {
    let paths = other_held_paths(fleet, ledger);
    if paths.is_empty() {
        return Hold::None;
    }
    let result = find_covering(fleet, ledger, &paths).await;
    {
        let lookups = &mut fleet.orders.book_mut().hold_lookups;
        match result {
            Ok(covering) => {
                lookups.insert(ledger.id, HoldLookup { paths, covering, at: fleet.now().instant });
            }
            Err(error) => {
                tracing::debug!(
                    component = "fleet",
                    order = ledger.id,
                    error = error.text,
                    "cannot resolve a path"
                );
                lookups.remove(&ledger.id);
            }
        }
    }
    known_hold(fleet, ledger)
}

/// Says why a part waits for the hold of `path`.
pub(crate) fn describe_hold(path: &str) -> String {
    format!("an operator holds it at {}, which is the same directory or overlaps it", shell_word(path))
}

/// The paths at which an operator holds this node. Until it has read the records, they are those of the journal.
pub(super) fn held_paths(fleet: &Fleet) -> BTreeSet<String> {
    let book = fleet.orders.book();
    if !book.is_caught_up {
        return book.own.held.clone();
    }
    book.releases.held_paths(&book.name, |offer| is_permitted(fleet, &book.name, offer))
}

fn other_held_paths(fleet: &Fleet, ledger: &Ledger) -> BTreeSet<String> {
    let Some(own) = ledger.release_path() else { return BTreeSet::new() };
    let mut paths = held_paths(fleet);
    paths.extend(fleet.orders.releases().paths_with_held_waves(ledger).cloned());
    paths.remove(&own);
    paths
}

/// Fails only if the answer may come later.
async fn find_covering(
    fleet: &Fleet,
    ledger: &Ledger,
    held: &BTreeSet<String>,
) -> Result<Option<String>, SwarmError> {
    let destination = resolve(fleet, &ledger.release_path().unwrap_or_default()).await?;
    let current = current_order(fleet, ledger).await?;
    for path in held {
        // The markers beside a tree identify it even through a bind mount, or after its export was renamed.
        let runs = fleet.orders.book().trees(path).runs;
        if current.is_some() && current == runs.map(|tree| tree.order) {
            return Ok(Some(path.clone()));
        }
        let resolved = match resolve(fleet, path).await {
            // The destination has answered, so it is not on that stalled file system.
            Err(SwarmError { code: ErrorCode::Timeout, .. }) => None,
            result => result?,
        };
        // The switch of a directory around the held one, or inside it, would change the held tree too.
        if destination
            .as_ref()
            .zip(resolved)
            .is_some_and(|(one, other)| *one == other || are_nested(one, &other))
        {
            return Ok(Some(path.clone()));
        }
    }
    Ok(None)
}

/// The absolute path without symbolic links, if the path can be resolved.
async fn resolve(fleet: &Fleet, path: &str) -> Result<Option<String>, SwarmError> {
    let mesh = fleet.host.mesh();
    let own = mesh.local().ok_or_else(|| SwarmError::new(ErrorCode::Again, "this node is still starting"))?;
    let Ok(Grant { root, path, may_read, privileged, .. }) =
        rights::resolve(&mesh, &own.fingerprint, path.as_bytes(), Operation::Write)
    else {
        return Ok(None);
    };
    let path = LocalPath { export: root, path, privileged, may_read };
    unless_permanent(fleet.swarms.locate(&path, &PartOptions::default()).await)
}

/// The order that has put the current tree at an order's destination, if that is known.
async fn current_order(fleet: &Fleet, ledger: &Ledger) -> Result<Option<u64>, SwarmError> {
    let Ok(Access { release: Some(release), options, .. }) =
        access(fleet, &ledger.author, ledger.id, &ledger.order)
    else {
        return Ok(None);
    };
    let inspection = fleet.swarms.inspect(&release, &ledger.swarm_key(), &options, &false).await;
    Ok(unless_permanent(inspection)?.map(|(_, trees)| trees.order).filter(|order| *order > 0))
}

/// No order can switch at a path that fails permanently, and it reports that failure itself.
fn unless_permanent<T>(result: Result<T, SwarmError>) -> Result<Option<T>, SwarmError> {
    match result {
        Err(error) if matches!(error.code, ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout) => {
            Err(error)
        }
        result => Ok(result.ok()),
    }
}

const LOOKUP_INTERVAL: Duration = Duration::from_secs(10);
