//! Revokes an invitation or all access of a peer, and reports the access that remains. Every function blocks on disk.
use std::path::Path;

use axum::http::StatusCode;
use dwcp_api::{PeerInvitation, PeerInvitationState, Problem};
use dwcp_config::Changes;

use super::{PairingHandle, configure};
use crate::grants::ledger::{Ledger, Record};
use crate::grants::{Configuration, reaches, shares_access};
use crate::http::ApiError;
use crate::mesh::{Basis, Right};
use crate::node::ConfigEdit;
use crate::settings::Persist;

impl PairingHandle {
    /// Revokes the invitation with this ID, or else all access of the node with this name. Returns the revoked invitations.
    pub(super) fn revoke(&self, id_or_peer: &str) -> Result<Vec<PeerInvitation>, ApiError> {
        let edit = self.node.edit_config();
        let mut ledger = self.load()?;
        let before = Configuration::read(&edit);
        let index = ledger.invitations.iter().position(|it| it.id().eq_ignore_ascii_case(id_or_peer));
        let record = index.map(|index| ledger.invitations[index].clone());
        let was_accepted =
            record.as_ref().is_some_and(|it| self.state(&ledger, it) == PeerInvitationState::Accepted);
        let node = match &record {
            Some(record) => record.holder.as_ref().map(|holder| holder.fingerprint),
            None => before.fingerprint_of(id_or_peer),
        };
        let mut indices = Vec::from_iter(index);
        // The access goes first. If the ledger cannot be stored then, a used invitation still grants nothing again.
        match (&record, node) {
            (Some(record), Some(node)) if was_accepted => {
                take_exports(&edit, &ledger, &node, &[&record.terms.export])?;
                let name = before.mesh.peer_name(&node).unwrap_or_default();
                indices.extend(ledger.shut_out(name, Some(node), self.now()));
            }
            // An invitation that was revoked before must not take away what a later one has granted.
            (Some(_), _) => {}
            (None, Some(node)) => {
                // This needs no record, because a node that was rebuilt from a backup has its peers but not its invitations.
                let exports: Vec<&str> = before.config.exports.iter().map(|it| it.name.as_str()).collect();
                take_exports(&edit, &ledger, &node, &exports)?;
                make_named_only(&edit, &node)?;
                indices.extend(
                    (0..ledger.invitations.len()).filter(|at| is_held_by(&ledger.invitations[*at], &node)),
                );
                indices.extend(ledger.shut_out(id_or_peer, Some(node), self.now()));
            }
            (None, None) => indices = ledger.shut_out(id_or_peer, None, self.now()),
        }
        if indices.is_empty() && node.is_none() {
            let detail = "no invitation has this ID, and no peer has this name; see `dwcp peers invitations`";
            return Err(ApiError::new(
                StatusCode::NOT_FOUND,
                Problem::UNKNOWN_INVITATION,
                "Unknown invitation",
                detail,
            ));
        }
        indices.iter().for_each(|index| ledger.invitations[*index].is_revoked = true);
        self.store(&ledger)?;
        let revoked =
            indices.iter().map(|index| self.describe(&ledger, &ledger.invitations[*index])).collect();
        let after = Configuration::active(&self.node);
        // The check resolves the exports' paths, and stalled storage must not hold up other changes.
        drop(edit);
        match (&record, node) {
            (Some(record), Some(node)) => {
                let is_remaining = |right: &Right<'_>| {
                    let is_same_export =
                        right.target.export().is_some_and(|it| it.name == record.terms.export);
                    let is_later_grant = !was_accepted && is_same_export && right.basis == Basis::Named;
                    !is_later_grant && gives_access_of(right, record)
                };
                after.check_gone(
                    &format!("the invitation {} is revoked", record.id()),
                    &node,
                    is_remaining,
                )?;
            }
            (None, Some(node)) => after.check_gone(&format!("{id_or_peer} is revoked"), &node, |_| true)?,
            (_, None) => {}
        }
        Ok(revoked)
    }
}

/// Takes these exports from a node, and removes it from the peers if it has no other use.
fn take_exports(
    edit: &ConfigEdit<'_>,
    ledger: &Ledger,
    node: &[u8; 32],
    exports: &[&str],
) -> Result<(), ApiError> {
    configure(edit, Persist::Yes, |configuration| {
        let Some(peer) = configuration.peer(node) else { return Ok(Changes::new()) };
        let accepted = ledger.invitations.iter().filter(|record| is_held_by(record, node));
        let invited: Vec<&str> = accepted.map(|record| record.terms.export.as_str()).collect();
        let mut changes =
            configuration.revoke(exports, if peer.named_only { exports } else { &invited }, peer)?;
        if configuration.is_unused_after(&changes, peer) {
            changes.insert(format!("peers.{}", peer.name), None);
        }
        Ok(changes)
    })
}

/// Takes from a peer what is open to all peers, and keeps it out of later exports that do not name it. A peer that a file
/// defines cannot be changed, so the check after the revocation reports its remaining rights.
fn make_named_only(edit: &ConfigEdit<'_>, node: &[u8; 32]) -> Result<(), ApiError> {
    configure(edit, Persist::Yes, |configuration| {
        let Some(peer) = configuration.peer(node) else { return Ok(Changes::new()) };
        if peer.named_only || !configuration.is_changeable("peers", &peer.name) {
            return Ok(Changes::new());
        }
        let entry = configuration.entry_with("peers", &peer.name, "named_only", true.into())?;
        Ok(Changes::from([(format!("peers.{}", peer.name), Some(entry))]))
    })
}

fn is_held_by(record: &Record, node: &[u8; 32]) -> bool {
    record.holder.as_ref().is_some_and(|holder| holder.fingerprint == *node)
}

/// Whether a right allows some of what an invitation has granted.
fn gives_access_of(right: &Right<'_>, record: &Record) -> bool {
    right.target.export().is_some_and(|export| shares_access(export.access.as_str(), &record.terms.access))
        && reaches(right, Path::new(&record.terms.path))
}
