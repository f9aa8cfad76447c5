//! Client requests for the cluster's roster and owner key.
use hyper::{Method, StatusCode};

use super::{Client, ClientError, percent_encode, to_json};
use crate::{
    ClusterAdmission, ClusterAdmissionRequest, ClusterBootstrapRequest, ClusterContact, ClusterEntryRequest,
    ClusterInvitationRequest, ClusterInvitations, ClusterMemberChange, ClusterMembers, ClusterOwnerKey,
    ClusterOwnerKeyRequest, ClusterPurge, ClusterPurgeRequest, ClusterRemovalRequest, ClusterRestore,
    ClusterRestoreRequest, ClusterRoleChange, ClusterRoster, paths,
};

impl Client {
    /// `GET /api/v1/dwcp/cluster/roster`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cluster_roster(&self) -> Result<ClusterRoster, ClientError> {
        self.document(paths::CLUSTER_ROSTER).await
    }

    /// `GET /api/v1/dwcp/cluster/contact`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cluster_contact(&self) -> Result<ClusterContact, ClientError> {
        self.document(paths::CLUSTER_CONTACT).await
    }

    /// `POST /api/v1/dwcp/cluster/roster`: creates a cluster, or joins one with its owner key.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn enter_cluster(&self, request: &ClusterEntryRequest) -> Result<ClusterMembers, ClientError> {
        self.change(Method::POST, paths::CLUSTER_ROSTER, Some(to_json(request)?), StatusCode::CREATED).await
    }

    /// `POST /api/v1/dwcp/cluster/bootstrap`: tries once to join or create the cluster of the seeds.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn bootstrap_cluster(
        &self,
        request: &ClusterBootstrapRequest,
    ) -> Result<ClusterMembers, ClientError> {
        self.change(Method::POST, paths::CLUSTER_BOOTSTRAP, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/invitations`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn create_cluster_invitations(
        &self,
        request: &ClusterInvitationRequest,
    ) -> Result<ClusterInvitations, ClientError> {
        self.change(Method::POST, paths::CLUSTER_INVITATIONS, Some(to_json(request)?), StatusCode::CREATED)
            .await
    }

    /// `POST /api/v1/dwcp/cluster/admissions`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn admit_to_cluster(
        &self,
        request: &ClusterAdmissionRequest,
    ) -> Result<ClusterAdmission, ClientError> {
        self.change(Method::POST, paths::CLUSTER_ADMISSIONS, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/removals`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn remove_with_owner_key(
        &self,
        request: &ClusterRemovalRequest,
    ) -> Result<ClusterMembers, ClientError> {
        self.change(Method::POST, paths::CLUSTER_REMOVALS, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/removals?force=true`: also removes the last holder of a data set.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn force_removal_with_owner_key(
        &self,
        request: &ClusterRemovalRequest,
    ) -> Result<ClusterMembers, ClientError> {
        let path = format!("{}?force=true", paths::CLUSTER_REMOVALS);
        self.change(Method::POST, &path, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/roles`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn change_cluster_role(
        &self,
        request: &ClusterRoleChange,
    ) -> Result<ClusterMembers, ClientError> {
        self.change(Method::POST, paths::CLUSTER_ROLES, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/owner-key`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn set_cluster_owner_key(
        &self,
        request: &ClusterOwnerKeyRequest,
    ) -> Result<ClusterOwnerKey, ClientError> {
        self.change(Method::POST, paths::CLUSTER_OWNER_KEY, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/restore`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn restore_cluster(
        &self,
        request: &ClusterRestoreRequest,
    ) -> Result<ClusterRestore, ClientError> {
        self.change(Method::POST, paths::CLUSTER_RESTORE, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `POST /api/v1/dwcp/cluster/purge`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn purge_cluster_records(
        &self,
        request: &ClusterPurgeRequest,
    ) -> Result<ClusterPurge, ClientError> {
        self.change(Method::POST, paths::CLUSTER_PURGE, Some(to_json(request)?), StatusCode::OK).await
    }

    /// `PATCH /api/v1/dwcp/cluster/roster/{name}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn change_cluster_member(
        &self,
        name: &str,
        change: &ClusterMemberChange,
    ) -> Result<ClusterRoster, ClientError> {
        let path = format!("{}/{}", paths::CLUSTER_ROSTER, percent_encode(name));
        self.change(Method::PATCH, &path, Some(to_json(change)?), StatusCode::OK).await
    }
}
