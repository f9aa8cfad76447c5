//! The invited node's side: it presents an invitation to the inviter, and lists the inviter as a peer.
use std::sync::Arc;

use axum::http::StatusCode;
use dwcp_api::{Applied, Pairing, PairingRequest, Problem};
use dwcp_cluster::pairing::{Grant, PairingError, PeerInvitation};
use dwcp_config::Identity;

use super::inviting::{is_address, short_name};
use super::{PairingHandle, configure};
use crate::grants::Configuration;
use crate::http::{ApiError, run_blocking};
use crate::node::node_id;
use crate::settings::Persist;

pub(super) async fn accept(
    handle: Arc<PairingHandle>,
    request: PairingRequest,
) -> Result<Applied<Pairing>, ApiError> {
    let mut invitation: PeerInvitation = request.token.0.parse().map_err(ApiError::invalid)?;
    if let Some(address) = request.address {
        let port = invitation.addresses.first().and_then(|first| first.rsplit_once(':')?.1.parse().ok());
        invitation.addresses =
            vec![dwcp_config::with_default_port(&address, port.unwrap_or(dwcp_config::PEER_PORT))];
    }
    if !invitation.addresses.iter().all(|address| is_address(address)) {
        return Err(ApiError::invalid(
            "the inviter's address must be HOST or HOST:PORT; pass it with --address",
        ));
    }
    let inviter = invitation.fingerprint;
    let wanted = request.peer.clone().unwrap_or_else(|| invitation.name.clone());
    let checking = Arc::clone(&handle);
    let first_address = invitation.addresses.first().cloned().unwrap_or_default();
    // Everything that can fail on this node is checked first, so that the invitation is not used up in vain.
    let (own, peer, known) = run_blocking(move || {
        let own = checking.identity()?;
        if own.fingerprint().0 == inviter {
            return Err(ApiError::unprocessable(
                "this node has created the invitation; accept it on the other node",
            ));
        }
        let edit = checking.node.edit_config();
        let configuration = Configuration::read(&edit);
        let peer = configuration.name_for(&inviter, &wanted).map_err(ApiError::unprocessable)?;
        let addresses = configuration.addresses_of(&inviter);
        let is_fixed = !addresses.is_empty() && !configuration.is_changeable("peers", &peer);
        if !is_fixed {
            configure(&edit, Persist::No, |it| it.add_inviter(&inviter, &peer, &first_address))?;
        }
        Ok((own, peer, KnownAddresses { addresses, is_fixed }))
    })
    .await??;
    let own_name = short_name(&node_id(&handle.node.settings().config));
    let (address, grant) = present(invitation, &known, &own, &own_name).await?;
    // If the inviter is not listed at this address, it has moved or an earlier attempt has missed the response.
    let is_paired = grant.is_repeat && known.addresses.contains(&address);
    if is_paired && let Some(other) = request.peer.filter(|name| *name != peer) {
        let detail = format!(
            "this node is already paired with the inviter, but calls it `{peer}` instead of `{}`; to rename it, first run \
             `dwcp peers remove {peer}`",
            other.escape_debug()
        );
        return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Already paired", detail));
    }
    let pairing = Pairing {
        schema: Pairing::SCHEMA,
        peer,
        identity: Identity(inviter).to_string(),
        address,
        export: grant.export,
        access: grant.access,
        known_as: grant.peer,
    };
    if is_paired {
        return Ok(Applied::unchanged(pairing));
    }
    run_blocking(move || {
        configure(&handle.node.edit_config(), Persist::Yes, |it| {
            it.add_inviter(&inviter, &it.name_for(&inviter, &pairing.peer)?, &pairing.address)
        })?;
        Ok(Applied::changed(pairing))
    })
    .await?
}

/// The addresses that this node has for the inviter from an earlier pairing.
struct KnownAddresses {
    addresses: Vec<String>,
    /// Whether a configuration file has them, so that they cannot be replaced.
    is_fixed: bool,
}

/// Presents the invitation, and returns the address that has answered. Transfers will use that address.
async fn present(
    mut invitation: PeerInvitation,
    known: &KnownAddresses,
    own: &dwcp_sys::identity::Identity,
    own_name: &str,
) -> Result<(String, Grant), ApiError> {
    let offered = std::mem::take(&mut invitation.addresses);
    // A known address that the inviter still offers stays if it works, even if another one would answer sooner.
    let preferred = known.addresses.iter().filter(|address| known.is_fixed || offered.contains(address));
    invitation.addresses = preferred.cloned().collect();
    if !invitation.addresses.is_empty() {
        match invitation.accept(own, own_name).await {
            Err(error @ PairingError::Unreachable(_)) if known.is_fixed => {
                return Err(ApiError::refused(format!(
                    "{error}. A configuration file lists the inviter with that address. If it has moved to {}, change \
                     the file, and run `dwcp config reload`",
                    offered.join(" or ")
                )));
            }
            Err(PairingError::Unreachable(_)) if offered.len() > invitation.addresses.len() => {}
            result => return result.map_err(failure),
        }
    }
    invitation.addresses = offered;
    invitation.accept(own, own_name).await.map_err(failure)
}

fn failure(error: PairingError) -> ApiError {
    match error {
        PairingError::Unreachable(_) => ApiError::refused(format!(
            "{error}. Check that it is running and that its port is open, or give its address with --address HOST"
        )),
        PairingError::NoResponse(_) => ApiError::refused(error.to_string()),
        PairingError::Refused(reason) => {
            ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Invitation refused", reason)
        }
    }
}
