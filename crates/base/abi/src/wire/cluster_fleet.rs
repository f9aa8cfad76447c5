//! The replicated commands and snapshot records that version 0.1.0 does not know: signed actions, invitations and owned
//! records. They take effect only after every member has stored an [`Announcement`].
use super::cluster_commands::ReplicatedCandidate;
use crate::codec::{CodecError, Encoded, Reader, Writer, messages, records};

/// The signer of an action that the owner key signed. No certificate has this fingerprint.
pub const SIGNER_OWNER_KEY: [u8; 32] = [0; 32];

records! {
    /// A member's statement that it understands the commands of this module. Before the cluster uses them, the statement
    /// is stored as an ordinary value, which version 0.1.0 applies identically.
    pub struct Announcement<'a> {
        /// The `host:port` of the member's dataplane; may be empty.
        pub data_address: &'a [u8],
        /// The replica key's signature over the member's fingerprint and `data_address`.
        pub signature: [u8; 64],
    }

    /// The properties by which selectors match a member.
    pub struct MemberAttributes<'a> {
        /// The site; if it is empty, the member is a site by itself.
        pub site: &'a [u8],
        /// The region; may be empty.
        pub region: &'a [u8],
        /// `key=value` pairs, separated by commas.
        pub labels: &'a [u8],
    }

    /// The terms on which one node may join.
    pub struct InvitationTerms<'a> {
        /// An Ed25519 public key that identifies the invitation. Only the invited node learns the secret key.
        pub key: [u8; 32],
        /// The end of its validity, in seconds since 1970.
        pub expires_at: u64,
        /// The fingerprint of the only node that may use it; empty if any node may.
        pub node: &'a [u8],
        /// The attributes that the node gets.
        pub attributes: MemberAttributes<'a>,
    }

    /// An invitation as the members see it.
    pub struct SignedInvitation<'a> {
        /// Its terms.
        pub terms: InvitationTerms<'a>,
        /// The owner key's signature over the cluster ID and the terms.
        pub signature: [u8; 64],
    }

    /// An invitation as the invited node gets it. One or more [`InvitationContact`]s follow.
    pub struct InvitationToken<'a> {
        /// The cluster ID.
        pub cluster: [u8; 32],
        /// The secret half of [`InvitationTerms::key`].
        pub secret: [u8; 32],
        /// An encoded [`SignedInvitation`].
        pub invitation: &'a [u8],
    }

    /// A member through which an invited node can join.
    pub struct InvitationContact<'a> {
        /// SHA-256 of the member's certificate.
        pub fingerprint: [u8; 32],
        /// Its advertised `host:port`.
        pub address: &'a [u8],
    }

    /// The parts of a join request that version 0.1.0 does not send.
    pub struct Credentials<'a> {
        /// The node's announcement.
        pub announcement: Announcement<'a>,
        /// An encoded [`SignedInvitation`]; empty if the node has none.
        pub invitation: &'a [u8],
        /// The invitation key's signature over the node's keys and identity; zero without an invitation.
        pub proof: [u8; 64],
    }

    /// Admits a node that understands the commands of this module.
    pub struct Enrollment<'a> {
        /// The node's signed request.
        pub candidate: ReplicatedCandidate<'a>,
        /// Its announcement and invitation.
        pub credentials: Credentials<'a>,
    }

    /// An action with its author's signature, so that no other member can forge or replay it under any protocol.
    pub struct SignedAction<'a> {
        /// The fingerprint of a member, or [`SIGNER_OWNER_KEY`].
        pub signer: [u8; 32],
        /// A number that the signer uses once.
        pub sequence: u64,
        /// An encoded [`ClusterAction`].
        pub action: LongBytes<'a>,
        /// The signature over the cluster ID, the position of the signer's admission, and the fields above.
        pub signature: [u8; 64],
    }

    /// Replaces a member's attributes.
    pub struct AttributeChange<'a> {
        /// The member.
        pub fingerprint: [u8; 32],
        /// Its new attributes.
        pub attributes: MemberAttributes<'a>,
    }

    /// Gives a member a vote, or takes it away.
    pub struct RoleChange {
        /// The member.
        pub fingerprint: [u8; 32],
        /// Whether it votes afterwards.
        pub is_voter: bool,
    }

    /// Identifies an owned record.
    pub struct RecordName<'a> {
        /// Its table.
        pub table: &'a [u8],
        /// The fingerprint of its owner.
        pub owner: [u8; 32],
        /// Its key.
        pub key: &'a [u8],
    }

    /// Requires a record to have a version.
    pub struct RecordVersion<'a> {
        /// The record.
        pub name: RecordName<'a>,
        /// The version; 0 requires that the record does not exist.
        pub version: u64,
    }

    /// Requires a table to have a version.
    pub struct TableVersion<'a> {
        /// The table.
        pub table: &'a [u8],
        /// The version.
        pub version: u64,
    }

    /// A record's name and value.
    pub struct RecordContent<'a> {
        /// The record.
        pub name: RecordName<'a>,
        /// Its value.
        pub value: LongBytes<'a>,
    }

    /// The first fleet record of a snapshot.
    pub struct FleetHead<'a> {
        /// The public owner key; empty if there is none.
        pub owner_key: &'a [u8],
        /// The owner key's latest sequence numbers, 8 bytes each.
        pub sequences: &'a [u8],
    }

    /// A member's fleet state in a snapshot.
    pub struct FleetProfile<'a> {
        /// The member.
        pub fingerprint: [u8; 32],
        /// The log position of its admission; 0 if it was a member before the first signed action.
        pub admitted_at: u64,
        /// The `host:port` of its dataplane; may be empty.
        pub data_address: &'a [u8],
        /// Its attributes.
        pub attributes: MemberAttributes<'a>,
        /// The owner key that it has approved; empty if there is none.
        pub approved_key: &'a [u8],
        /// Its latest sequence numbers, 8 bytes each.
        pub sequences: &'a [u8],
    }

    /// The time of the request by which a member entered a cluster with restricted membership.
    pub struct FleetJoinTime {
        /// The member.
        pub fingerprint: [u8; 32],
        /// [`ReplicatedCandidate::requested_at`].
        pub requested_at: u64,
    }

    /// A used invitation in a snapshot.
    pub struct FleetInvitation {
        /// [`InvitationTerms::expires_at`].
        pub expires_at: u64,
        /// [`InvitationTerms::key`].
        pub key: [u8; 32],
    }

    /// A table's counters in a snapshot.
    pub struct FleetTable<'a> {
        /// Its name and version.
        pub table: TableVersion<'a>,
        /// The serial number of the last record that was created in it.
        pub last_serial: u64,
    }

    /// An owned record in a snapshot.
    pub struct FleetRecord<'a> {
        /// Its name and value.
        pub content: RecordContent<'a>,
        /// Its serial number.
        pub serial: u64,
        /// Its version.
        pub version: u64,
        /// Whether the owner key signed the last write.
        pub by_owner_key: bool,
    }
}

messages! {
    /// The content of a [`SignedAction`].
    pub enum ClusterAction<'a> {
        /// Applies a sequence of encoded [`RecordOperation`]s atomically.
        WriteRecords(LongBytes<'a>) = 0,
        /// Sets the signing member's data address.
        SetDataAddress(&'a [u8]) = 1,
        /// Approves a public owner key, or replaces the current one if that signed the action.
        SetOwnerKey([u8; 32]) = 2,
        /// Replaces a member's attributes. The owner key must sign it.
        SetAttributes(AttributeChange<'a>) = 3,
        /// Removes the member with this fingerprint. The owner key must sign it, or that member itself if the membership
        /// is restricted.
        Remove([u8; 32]) = 4,
        /// Makes every later admission and removal need the owner key. Version 0.2.0 rejects it. The byte is 0.
        RestrictMembership(u8) = 5,
        /// Changes a member's role. It needs the owner key and a restricted membership.
        SetRole(RoleChange) = 6,
        /// Sets the signing member's cluster address. It needs a restricted membership.
        SetAddress(&'a [u8]) = 7,
    }
}

messages! {
    /// One step of [`ClusterAction::WriteRecords`].
    pub enum RecordOperation<'a> {
        /// A condition on a record.
        RequireRecord(RecordVersion<'a>) = 0,
        /// A condition on a table.
        RequireTable(TableVersion<'a>) = 1,
        /// Creates or replaces a record.
        Put(RecordContent<'a>) = 2,
        /// Deletes a record.
        Delete(RecordName<'a>) = 3,
    }
}

messages! {
    /// One snapshot record of the fleet state.
    pub enum FleetSnapshotRecord<'a> {
        /// The owner key.
        Head(FleetHead<'a>) = 0,
        /// A member.
        Profile(FleetProfile<'a>) = 1,
        /// A used invitation.
        Invitation(FleetInvitation) = 2,
        /// A table.
        Table(FleetTable<'a>) = 3,
        /// An owned record.
        Record(FleetRecord<'a>) = 4,
        /// The membership is restricted. Version 0.2.0 cannot read this record or the later ones. The byte is 0.
        Restricted(u8) = 5,
        /// The time of a member's join request. It follows that member's profile.
        JoinTime(FleetJoinTime) = 6,
        /// [`super::ExcerptVersion::revision`]. It is present once the cluster has had a non-voter.
        Revision(u64) = 7,
    }
}

/// Bytes that are prefixed with a `u32` length. The enclosing frame or command limits their size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongBytes<'a>(pub &'a [u8]);

impl<'a> Encoded<'a> for LongBytes<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let length = reader.u32()?;
        reader.bytes(length as usize).map(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        let (value, max) = (self.0.len() as u64, u64::from(u32::MAX));
        writer.u32(u32::try_from(value).map_err(|_| CodecError::TooLarge {
            field: "length",
            value,
            max,
        })?)?;
        writer.bytes(self.0)
    }
}
