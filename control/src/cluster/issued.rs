//! Remembers the invitations to the cluster that this node has issued for any node. The cluster learns of one only when it
//! is used, so a removal could not otherwise tell whether the removed node may return. Every function blocks on disk.
use std::io;

use dwcp_api::Timestamp;
use dwcp_cluster::{Invitation, LocalMember};
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use serde::{Deserialize, Serialize};

use crate::http::ApiError;
use crate::node::ConfigEdit;

/// One invitation. It holds no secret.
#[derive(Serialize, Deserialize)]
struct Issued {
    /// In seconds since 1970.
    expires_at: u64,
    key: [u8; 32],
    /// The public owner key that has signed it.
    owner_key: Option<[u8; 32]>,
}

/// Stores new invitations, and drops those that have ended.
pub(super) fn record(
    edit: &ConfigEdit<'_>,
    local: &LocalMember,
    invitations: &[Invitation],
) -> Result<(), ApiError> {
    let (mut issued, owner_key) = (open(edit, local)?, local.roster().owner_key);
    let ids = invitations.iter().filter_map(Invitation::id);
    issued.extend(ids.map(|(expires_at, key)| Issued { expires_at, key, owner_key }));
    // Those that last longest decide until when a node can join.
    issued.sort_by_key(|invitation| std::cmp::Reverse(invitation.expires_at));
    issued.truncate(ISSUED_MAX);
    let bytes = serde_json::to_vec(&issued).map_err(|error| failure(&error.into()))?;
    replace(&edit.node().files.state_dir.join(FILE_NAME), &bytes, PRIVATE, Durability::Synced)
        .map_err(|error| failure(&error))
}

/// The time until which an unused invitation of this node admits a node, if there is one. With a partial copy of
/// the cluster's state, an invitation that is not known to be used counts as unused.
pub(crate) fn open_until(edit: &ConfigEdit<'_>, local: &LocalMember) -> Result<Option<Timestamp>, ApiError> {
    let latest = open(edit, local)?.iter().map(|invitation| invitation.expires_at).max();
    Ok(latest.map(|expires_at| Timestamp::from_unix_ms(expires_at * 1000)))
}

fn open(edit: &ConfigEdit<'_>, local: &LocalMember) -> Result<Vec<Issued>, ApiError> {
    let mut issued: Vec<Issued> = match std::fs::read(edit.node().files.state_dir.join(FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => {
            read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(|error| failure(&error))?
        }
    };
    let (now_s, owner_key) = (edit.node().now().unix_ms / 1000, local.roster().owner_key);
    issued.retain(|it| {
        now_s <= it.expires_at
            && it.owner_key == owner_key
            && !local.is_invitation_used(it.expires_at, it.key)
    });
    Ok(issued)
}

fn failure(error: &io::Error) -> ApiError {
    ApiError::refused(format!(
        "cannot use {FILE_NAME} in the state directory: {error}; if it is damaged, delete it"
    ))
}

const FILE_NAME: &str = "cluster-invitations.json";
const ISSUED_MAX: usize = 4096;
