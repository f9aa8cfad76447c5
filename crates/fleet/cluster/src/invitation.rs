//! Invitations: tokens, signed with the owner key, that admit one node at any cluster size.
//!
//! Each invitation has its own key pair. The owner key signs the public half, and the joining node signs its request
//! with the secret half. The members that relay and approve the request never see the secret, so they cannot use the
//! invitation for another node.
use std::fmt;
use std::str::FromStr;

use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{
    Enrollment, InvitationContact, InvitationTerms, InvitationToken, MemberInfo, ReplicatedNode,
    SignedInvitation,
};

use crate::attributes::Attributes;
use crate::encoding::{append, to_vec};
use crate::owner_key::OwnerKey;
use crate::signature::{Purpose, SecretKey, Statement};
use crate::text::printable;
use crate::token_text;

/// Everything that a node needs in order to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    pub(crate) cluster: [u8; 32],
    secret: SecretKey,
    /// An encoded [`SignedInvitation`].
    pub(crate) signed: Vec<u8>,
    /// The members to try, in order.
    pub contacts: Vec<Contact>,
}

/// A member through which a node can join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contact {
    /// SHA-256 of its certificate.
    pub fingerprint: [u8; 32],
    /// Its advertised `host:port`.
    pub address: String,
}

/// The terms of a new invitation.
#[derive(Debug, Clone, Default)]
pub struct Terms {
    /// The attributes that the node gets. If the region is empty, the node states an unconfirmed one.
    pub attributes: Attributes,
    /// The end of the validity, in seconds since 1970.
    pub expires_at: u64,
    /// The fingerprint of the only node that may use the invitation.
    pub node: Option<[u8; 32]>,
}

impl Invitation {
    /// The prefix of the text form.
    pub const PREFIX: &str = "dwcp2-";

    /// Signs an invitation. The caller has validated the attributes.
    pub(crate) fn new(
        owner: &OwnerKey,
        cluster: [u8; 32],
        secret: SecretKey,
        terms: &Terms,
        contacts: Vec<Contact>,
    ) -> Self {
        let signed = terms.attributes.with_wire(|attributes| {
            let node = terms.node.as_ref().map_or(&[][..], |node| node);
            let terms =
                InvitationTerms { key: secret.public(), expires_at: terms.expires_at, node, attributes };
            to_vec(&SignedInvitation { terms, signature: owner.0.sign(&statement(&cluster, &terms)) })
        });
        Self { cluster, secret, signed, contacts }
    }

    /// Its expiry time and public key, by which the cluster remembers that it is used.
    pub fn id(&self) -> Option<(u64, [u8; 32])> {
        let terms = SignedInvitation::decode(&self.signed).ok()?.terms;
        Some((terms.expires_at, terms.key))
    }

    /// Whether the invitation gives the node this region.
    pub(crate) fn has_region(&self, region: &str) -> bool {
        let signed = SignedInvitation::decode(&self.signed);
        signed.is_ok_and(|signed| signed.terms.attributes.region == region.as_bytes())
    }

    /// The value of a label that the invitation gives the node. The cluster verifies it only during the join.
    pub fn label(&self, key: &str) -> Option<String> {
        let signed = SignedInvitation::decode(&self.signed).ok()?;
        Attributes::from_wire(&signed.terms.attributes).labels.remove(key)
    }

    /// The attributes that the invitation gives the node `own`, if it is valid for that node in the cluster with this ID and
    /// owner key. It may have expired or been used.
    pub(crate) fn attributes_in(
        &self,
        cluster: &[u8; 32],
        owner_key: Option<&[u8; 32]>,
        own: &[u8; 32],
    ) -> Result<Attributes, &'static str> {
        if self.cluster != *cluster {
            return Err("the invitation is for another cluster");
        }
        let terms = signed_terms(&self.signed, cluster, owner_key)?;
        check_node(&terms, own)?;
        Ok(Attributes::from_wire(&terms.attributes))
    }

    /// Proves that the holder of this invitation wants to admit `node`.
    pub(crate) fn prove(&self, node: &ReplicatedNode<'_>) -> [u8; 64] {
        self.secret.sign(&proof_statement(node))
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let Self { cluster, secret, signed, contacts } = self;
        let mut bytes = to_vec(&InvitationToken { cluster: *cluster, secret: secret.0, invitation: signed });
        for Contact { fingerprint, address } in contacts {
            append(&mut bytes, &InvitationContact { fingerprint: *fingerprint, address: address.as_bytes() });
        }
        token_text::with_checksum(bytes)
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes = token_text::without_checksum(bytes).filter(|bytes| bytes.len() <= TOKEN_BYTES_MAX)?;
        let mut reader = Reader::new(bytes);
        let InvitationToken { cluster, secret, invitation } = InvitationToken::read(&mut reader).ok()?;
        SignedInvitation::decode(invitation).ok()?;
        let mut contacts = Vec::new();
        while reader.remaining() > 0 {
            let InvitationContact { fingerprint, address } = InvitationContact::read(&mut reader).ok()?;
            contacts.push(Contact { fingerprint, address: printable(address)?.to_owned() });
        }
        let is_usable = (1..=CONTACTS_MAX).contains(&contacts.len());
        is_usable.then(|| Self { cluster, secret: SecretKey(secret), signed: invitation.to_vec(), contacts })
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&token_text::encode(Self::PREFIX, &self.to_bytes()))
    }
}

impl FromStr for Invitation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        token_text::decode(Self::PREFIX, text).and_then(|bytes| Self::from_bytes(&bytes)).ok_or(
            "the invitation is incomplete or damaged; copy the whole line that `dwcp cluster token` printed",
        )
    }
}

/// Checks everything about an enrollment's invitation that needs neither a clock nor the list of used invitations.
/// Returns its terms.
pub(crate) fn verify<'a>(
    enrollment: &Enrollment<'a>,
    cluster: &[u8; 32],
    owner_key: Option<&[u8; 32]>,
) -> Result<InvitationTerms<'a>, &'static str> {
    let (node, credentials) = (&enrollment.candidate.node, &enrollment.credentials);
    let terms = signed_terms(credentials.invitation, cluster, owner_key)?;
    if !proof_statement(node).is_signed_by(&terms.key, &credentials.proof) {
        return Err("the node does not hold the invitation's secret");
    }
    let about = MemberInfo::decode(node.about).map_err(|_| "the node's description is invalid")?;
    check_node(&terms, &about.fingerprint)?;
    let region = terms.attributes.region;
    if !region.is_empty() && !about.region.is_empty() && region != about.region {
        return Err("the invitation specifies another region; join without --region");
    }
    Ok(terms)
}

/// Decodes a [`SignedInvitation`], and verifies its signature.
fn signed_terms<'a>(
    signed: &'a [u8],
    cluster: &[u8; 32],
    owner_key: Option<&[u8; 32]>,
) -> Result<InvitationTerms<'a>, &'static str> {
    let SignedInvitation { terms, signature } =
        SignedInvitation::decode(signed).map_err(|_| "the invitation is malformed")?;
    if !owner_key.is_some_and(|key| statement(cluster, &terms).is_signed_by(key, &signature)) {
        return Err(
            "the invitation is not signed with this cluster's owner key; create one with `dwcp cluster token`",
        );
    }
    Ok(terms)
}

fn check_node(terms: &InvitationTerms<'_>, fingerprint: &[u8; 32]) -> Result<(), &'static str> {
    if !terms.node.is_empty() && terms.node != fingerprint {
        return Err("the invitation is for a node with another fingerprint");
    }
    Ok(())
}

fn statement(cluster: &[u8; 32], terms: &InvitationTerms<'_>) -> Statement {
    Statement::new(Purpose::Invitation, &[cluster, &to_vec(terms)])
}

fn proof_statement(node: &ReplicatedNode<'_>) -> Statement {
    Statement::new(Purpose::InvitationProof, &[&to_vec(node)])
}

/// The most members that an invitation lists.
pub(crate) const CONTACTS_MAX: usize = 3;
/// Larger than an invitation with the longest attributes and addresses.
const TOKEN_BYTES_MAX: usize = 3328;
