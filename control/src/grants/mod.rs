//! Changes the peers and exports so that a request grants only what it states, and a removal leaves no way in
//! unnoticed. Each change is derived and applied under one [`ConfigEdit`], so the functions here block on disk.
mod bypass;
mod configuration;
mod entries;
pub(crate) mod ledger;
mod report;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{Applied, ConfigChange, Timestamp};
use dwcp_cluster::LocalMember;
use dwcp_config::{Changes, entry_of};

use crate::http::{ApiError, run_blocking};
use crate::mesh::Right;
use crate::node::own_files::contains;
use crate::node::{ConfigEdit, Node};
use crate::settings::Persist;
pub(crate) use bypass::{check_hook_locations, runs_hook};
pub(crate) use configuration::{Configuration, peer_list};
use ledger::Ledger;

/// Applies changes that include entries of `peers` or `exports`.
///
/// # Errors
/// The changes are refused, and nothing has changed. Or they have removed an entry, but some of its access remains.
pub(crate) fn change(
    edit: ConfigEdit<'_>,
    requested: &Changes,
    persist: Persist,
) -> Result<Applied<ConfigChange>, ApiError> {
    let before = Configuration::read(&edit);
    let completed = entries::complete(&before, requested)?;
    let after = before.with_settings(edit.preview(&completed.changes)?);
    let mut notes = completed.notes;
    for (name, request) in &completed.exports {
        notes.extend(bypass::check(&before, &after, name, request).map_err(ApiError::unprocessable)?);
    }
    for (name, request) in &completed.peers {
        notes.extend(entries::check_peer(&before, &after, name, request).map_err(ApiError::unprocessable)?);
    }
    let (peers, exports) = (removed(requested, "peers"), removed(requested, "exports"));
    for name in &peers {
        entries::check_unused_name(&before, &after, name).map_err(ApiError::unprocessable)?;
    }
    let mut change = edit.set(&completed.changes, persist)?;
    change.warnings.extend(notes);
    if persist == Persist::No || (peers.is_empty() && exports.is_empty()) {
        return Ok(Applied { changed: !change.changes.is_empty(), document: change });
    }
    let cancelled = cancel_invitations(&edit, |ledger, now| {
        let mut cancelled = Vec::new();
        for name in &peers {
            cancelled.extend(ledger.shut_out(name, before.fingerprint_of(name), now));
        }
        for name in &exports {
            let path = before.export(name).map(|export| export.path.as_path());
            cancelled.extend(ledger.cancel(now, |terms| {
                terms.export == *name || path.is_some_and(|path| Path::new(&terms.path).starts_with(path))
            }));
        }
        cancelled
    })?;
    change.warnings.extend(cancelled.iter().map(|id| format!("the open invitation {id} is cancelled")));
    // The checks below resolve the exports' paths, and stalled storage must not hold up other changes.
    drop(edit);
    for name in peers {
        if let Some(fingerprint) = before.fingerprint_of(name) {
            after.check_gone(&format!("{name} is no longer a peer"), &fingerprint, |_| true)?;
        }
    }
    for name in exports {
        check_export_closed(&before, &after, name)?;
    }
    Ok(Applied { changed: !change.changes.is_empty() || !cancelled.is_empty(), document: change })
}

/// Completes the removal of a member from the cluster, and cancels its invitations to become a peer of this node.
///
/// # Errors
/// It has a right left as a configured peer, or this node has issued an invitation with which it could join again.
pub(crate) async fn finish_member_removal(
    node: &Arc<Node>,
    local: &Arc<LocalMember>,
    name: &str,
    fingerprint: [u8; 32],
) -> Result<(), ApiError> {
    // The mesh follows the roster in a task of its own, and the member's transfers run until it has.
    let is_applied = async {
        while node.mesh().member(&fingerprint).is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    // If the wait times out, the check below reports the rights that the member still has.
    drop(tokio::time::timeout(MESH_TIMEOUT, is_applied).await);
    let (node, local, name) = (Arc::clone(node), Arc::clone(local), name.to_owned());
    run_blocking(move || {
        let edit = node.edit_config();
        let configuration = Configuration::read(&edit);
        let peer = configuration.peer(&fingerprint).map_or(&name, |peer| &peer.name);
        cancel_invitations(&edit, |ledger, now| ledger.shut_out(peer, Some(fingerprint), now))?;
        let mut remaining = configuration.remaining(&fingerprint, |_| true);
        remaining.extend(crate::cluster::issued::open_until(&edit, &local)?.map(|expiry| {
            format!(
                "join again until {expiry} if it holds one of this node's unused invitations (run `dwcp cluster owner-key \
                 create --replace` to cancel them all)"
            )
        }));
        report::check_none(&format!("{name} is no longer a member"), &remaining)
    })
    .await?
}

/// Whether a right opens the whole of this directory, through its export or that of a parent.
pub(crate) fn reaches(right: &Right<'_>, directory: &Path) -> bool {
    right.target.export().is_some_and(|export| contains(&export.path, directory))
}

/// Whether two access modes have an operation in common.
pub(crate) fn shares_access(one: &str, other: &str) -> bool {
    one == other || one == "read-write" || other == "read-write"
}

/// Fails if a node that could use a removed export can do the same through another one.
fn check_export_closed(before: &Configuration, after: &Configuration, name: &str) -> Result<(), ApiError> {
    let Some(removed) = before.export(name) else { return Ok(()) };
    let mut remaining = Vec::new();
    for other in &after.config.exports {
        let keeps_access = |fingerprint: &[u8; 32]| {
            !after.is_own(fingerprint)
                && before.mesh.rights_to(removed, fingerprint).next().is_some()
                && shares_access(other.access.as_str(), removed.access.as_str())
                && after.mesh.rights_to(other, fingerprint).any(|right| reaches(&right, &removed.path))
        };
        let nodes = after.nodes().into_iter().filter(|(_, fingerprint)| keeps_access(fingerprint));
        let names: Vec<&str> = nodes.map(|(name, _)| name).collect();
        if !names.is_empty() {
            let (names, export) = (names.join(", "), &other.name);
            let removal = after.removal("exports", export, &format!("dwcp exports remove {export}"));
            remaining.push(format!(
                "{names} can still reach its directory through the export `{export}` ({removal})"
            ));
        }
    }
    if remaining.is_empty() {
        return Ok(());
    }
    Err(report::incomplete(format!("the export `{name}` is removed, but {}", remaining.join("; "))))
}

/// Lets `cancel` change the stored invitations, and returns the IDs of those that it has cancelled.
fn cancel_invitations(
    edit: &ConfigEdit<'_>,
    cancel: impl FnOnce(&mut Ledger, Timestamp) -> Vec<usize>,
) -> Result<Vec<String>, ApiError> {
    let state_dir = &edit.node().files.state_dir;
    let failure = |error: std::io::Error| {
        ApiError::refused(format!("the removal is done, but the open invitations are not cancelled: {error}"))
    };
    let stored = Ledger::load(state_dir).map_err(failure)?;
    let mut ledger = stored.clone();
    let cancelled = cancel(&mut ledger, Timestamp::from_unix_ms(edit.node().now().unix_ms));
    if ledger != stored {
        ledger.store(state_dir).map_err(failure)?;
    }
    Ok(cancelled.into_iter().map(|index| ledger.invitations[index].id().to_owned()).collect())
}

/// The names of the entries that `changes` remove from a list.
fn removed<'a>(changes: &'a Changes, list: &str) -> Vec<&'a str> {
    let entries = changes.iter().filter(|(_, entry)| entry.is_none()).filter_map(|(key, _)| entry_of(key));
    entries.filter(|entry| entry.0 == list).map(|entry| entry.1).collect()
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MESH_TIMEOUT: Duration = Duration::from_secs(10);
