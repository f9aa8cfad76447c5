//! The routes of invitations that pair two nodes.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, percent_encode, to_json};
use crate::{
    AccessList, ClusterInvitationQuery, ClusterInvitationTerms, Pairing, PairingRequest, PeerInvitation,
    PeerInvitationList, PeerInvitationRequest, paths,
};

impl Client {
    /// `GET /api/v1/dwcp/access`: what each peer, member and open invitation may reach.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn access(&self) -> Result<AccessList, ClientError> {
        self.document(paths::ACCESS).await
    }

    /// `GET /api/v1/dwcp/invitations`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn peer_invitations(&self) -> Result<PeerInvitationList, ClientError> {
        self.document(paths::INVITATIONS).await
    }

    /// `POST /api/v1/dwcp/invitations`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn invite_peer(&self, request: &PeerInvitationRequest) -> Result<PeerInvitation, ClientError> {
        self.change(Method::POST, paths::INVITATIONS, Some(to_json(request)?), StatusCode::CREATED).await
    }

    /// As [`Self::invite_peer`], for an append-only export whose snapshots stay at least `hold_s` seconds.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn invite_peer_append_only(
        &self,
        request: &PeerInvitationRequest,
        hold_s: u64,
    ) -> Result<PeerInvitation, ClientError> {
        let path = format!("{}?append_only_seconds={hold_s}", paths::INVITATIONS);
        self.change(Method::POST, &path, Some(to_json(request)?), StatusCode::CREATED).await
    }

    /// `DELETE /api/v1/dwcp/invitations/{id}`: revokes the invitation with this ID, or all that the peer with this name
    /// has accepted, and returns them.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn revoke_peer_invitations(&self, id_or_peer: &str) -> Result<PeerInvitationList, ClientError> {
        let path = paths::INVITATION_PATTERN.replace("{id}", &percent_encode(id_or_peer));
        self.change(Method::DELETE, &path, None, StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/pairings`: accepts another node's invitation.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn accept_peer_invitation(&self, request: &PairingRequest) -> Result<Pairing, ClientError> {
        self.change(Method::POST, paths::PAIRINGS, Some(to_json(request)?), StatusCode::CREATED).await
    }

    /// `POST /api/v1/dwcp/cluster/invitation-terms`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cluster_invitation_terms(
        &self,
        query: &ClusterInvitationQuery,
    ) -> Result<ClusterInvitationTerms, ClientError> {
        self.change(Method::POST, paths::CLUSTER_INVITATION_TERMS, Some(to_json(query)?), StatusCode::OK)
            .await
    }
}
