//! The invited node's side: it presents an invitation to the inviter, and lists the inviter as a peer.
use std::sync::Arc;

use axum::http::StatusCode;
use dwcp_api::{Pairing, PairingRequest, Problem};
use dwcp_cluster::pairing::{PairingError, PeerInvitation};
use dwcp_config::Identity;

use super::PairingHandle;
use super::inviting::{is_address, short_name};
use crate::http::{ApiError, run_blocking};
use crate::node::node_id;
use crate::settings::Persist;

pub(super) async fn accept(handle: Arc<PairingHandle>, request: PairingRequest) -> Result<Pairing, ApiError> {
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
    let (inviter, wanted) = (invitation.fingerprint, request.peer.unwrap_or_else(|| invitation.name.clone()));
    let checking = Arc::clone(&handle);
    let first_address = invitation.addresses.first().cloned().unwrap_or_default();
    // Everything that can fail on this node is checked first, so that the invitation is not used up in vain.
    let (own, peer) = run_blocking(move || {
        let own = checking.identity()?;
        if own.fingerprint().0 == inviter {
            return Err(ApiError::unprocessable(
                "this node has created the invitation; accept it on the other node",
            ));
        }
        let peer = checking
            .with_configuration(|it| it.name_for(&inviter, &wanted))
            .map_err(ApiError::unprocessable)?;
        checking.configure(Persist::No, |it| it.add_inviter(&inviter, &peer, &first_address))?;
        Ok((own, peer))
    })
    .await??;
    let own_name = short_name(&node_id(&handle.node.settings().config));
    let (address, grant) = invitation.accept(&own, &own_name).await.map_err(failure)?;
    let is_listed =
        handle.with_configuration(|it| it.peer(&inviter).is_some_and(|peer| !peer.address.is_empty()));
    // If the inviter is not listed yet, an earlier attempt has missed the response, and this one completes it.
    if grant.is_repeat && is_listed {
        let detail =
            format!("this node has already accepted the invitation, and can use {peer}:{}/", grant.export);
        return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Already accepted", detail));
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
    run_blocking(move || {
        handle.configure(Persist::Yes, |it| {
            it.add_inviter(&inviter, &it.name_for(&inviter, &pairing.peer)?, &pairing.address)
        })?;
        Ok(pairing)
    })
    .await?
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
