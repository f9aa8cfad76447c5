//! The operations of [`Cluster`] that create or use the owner key.
use std::path::PathBuf;

use dwcp_sys::identity::Identity;

use crate::announcement;
use crate::error::{ClusterError, WriteError};
use crate::invitation::{CONTACTS_MAX, Contact, Invitation, Terms};
use crate::invite::{self, Invitee};
use crate::member::LocalMember;
use crate::owner_key::{self, OwnerKey, owner_key_text};
use crate::proposals::Approvals;
use crate::role::Role;
use crate::signature::SecretKey;
use crate::{Cluster, join, membership_proof};

/// An owner key that this node has generated.
#[derive(Debug, Clone, Copy)]
pub struct CreatedOwnerKey {
    /// Its public half.
    pub public: [u8; 32],
    /// The count of approvals, if the cluster needs more before it uses the key.
    pub pending: Option<Approvals>,
}

impl Cluster {
    /// Returns the cluster's owner key. `passed` is the content of a key file; without it, the key is read from the
    /// state directory.
    pub fn owner_key(&self, passed: Option<&str>) -> Result<OwnerKey, ClusterError> {
        let roster = self.member()?.roster();
        if roster.owner_key.is_none() && !roster.is_caught_up {
            return Err(ClusterError::Impossible(
                "this member is still catching up with the cluster; retry".into(),
            ));
        }
        self.matching_owner_key(roster.owner_key, passed)
    }

    /// Like [`owner_key`](Self::owner_key), for a cluster with this public key.
    pub(crate) fn matching_owner_key(
        &self,
        public: Option<[u8; 32]>,
        passed: Option<&str>,
    ) -> Result<OwnerKey, ClusterError> {
        let public = public.ok_or_else(|| {
            ClusterError::Impossible(
                "the cluster has no owner key; create one with `dwcp cluster owner-key create`".into(),
            )
        })?;
        let key = passed.map_or_else(|| OwnerKey::load(&self.directory, &public), str::parse)?;
        if key.public() == public {
            return Ok(key);
        }
        let (found, wanted) = (owner_key_text(&key.public()), owner_key_text(&public));
        Err(ClusterError::Impossible(format!(
            "this is the key {found}, but the cluster's owner key is {wanted}"
        )))
    }

    /// The file in which this node stores the owner key with this public half, if it has that key.
    pub fn owner_key_file(&self, public: &[u8; 32]) -> Option<PathBuf> {
        Some(owner_key::file(&self.directory, public)).filter(|file| file.exists())
    }

    /// Generates and stores a key, and proposes it as the owner key. With the `current` key, it needs no approvals.
    pub async fn create_owner_key(
        &self,
        current: Option<&OwnerKey>,
    ) -> Result<CreatedOwnerKey, ClusterError> {
        let local = self.member()?;
        // A refused command must leave no key file behind.
        if !local.roster().has_all_announcements() {
            return Err(WriteError::Rejected(announcement::MISSING.into()).into());
        }
        let key = OwnerKey(SecretKey(join::secret()?));
        // Store the key first, because the cluster may adopt it even if no result arrives.
        key.store(&self.directory)?;
        Ok(CreatedOwnerKey {
            public: key.public(),
            pending: local.set_owner_key(current, key.public()).await?,
        })
    }

    /// Verifies that the node at `peer` belongs to a cluster with this owner key, and invites this node through it.
    pub async fn invite_self(
        &self,
        key: &OwnerKey,
        peer: &str,
        terms: Terms,
    ) -> Result<Invitation, ClusterError> {
        self.ensure_not_member()?;
        terms.attributes.validate().map_err(|rule| ClusterError::Impossible(rule.into()))?;
        let node = Identity::load_or_create(&self.directory)?;
        let (cluster, contact) = membership_proof::request(&self.connector(&node), key, peer).await?;
        let terms = Terms { node: Some(node.fingerprint().0), ..terms };
        Ok(Invitation::new(key, cluster, SecretKey(join::secret()?), &terms, vec![contact]))
    }

    /// Stores the proof with which this member can serve [`invite_self`](Self::invite_self) without having the key.
    pub fn store_membership_proof(&self, key: &OwnerKey) -> Result<(), ClusterError> {
        let local = self.member()?;
        membership_proof::store(&self.directory, key, local.cluster(), &local.fingerprint())
    }

    /// Sends an invitation to a node whose `fleet.expect` names this owner key, and returns once it has joined.
    pub async fn send_invitation(
        &self,
        key: &OwnerKey,
        invitation: &Invitation,
        invitee: &Invitee,
    ) -> Result<(), ClusterError> {
        invite::send(&self.connector(&Identity::load_or_create(&self.directory)?), key, invitation, invitee)
            .await
    }
}

impl LocalMember {
    /// Signs an invitation. It lists up to three voters as contacts: this member, then connected ones. Needs no quorum.
    pub fn invite(&self, key: &OwnerKey, terms: &Terms) -> Result<Invitation, ClusterError> {
        terms.attributes.validate().map_err(|rule| ClusterError::Impossible(rule.into()))?;
        let roster = self.roster();
        let own = roster.by_replica(self.me).ok_or(crate::SubmitError::Removed)?;
        let role = Role::invited(&terms.attributes).map_err(|rule| ClusterError::Impossible(rule.into()))?;
        if role == Some(Role::NonVoter) {
            self.ensure_restricted()?;
        }
        let reached = self.reached();
        let mut voters: Vec<_> = roster.members.iter().filter(|member| member.is_voter()).collect();
        voters.sort_by_key(|voter| (voter.replica != own.replica, !reached.contains(&voter.replica)));
        let contacts = voters.into_iter().take(CONTACTS_MAX);
        let contacts = contacts
            .map(|member| Contact { fingerprint: member.fingerprint, address: member.address.clone() })
            .filter(|contact| crate::text::printable(contact.address.as_bytes()).is_some());
        Ok(Invitation::new(key, self.cluster, SecretKey(join::secret()?), terms, contacts.collect()))
    }
}
