//! The frames for members that do not vote. They are sent only in a cluster with restricted membership, which excludes
//! version 0.2.0.
//!
//! A non-voter dials one voter and sends a [`ClusterFollow`]. Both sides then send on that connection. The voter sends an
//! *excerpt* of the replicated state as [`ExcerptChange`]s, which take effect with the next [`ExcerptProof`].
use super::cluster::ClusterFrameKind;
use super::cluster_commands::ReplicatedValue;
use super::cluster_fleet::LongBytes;
use crate::codec::{messages, records};

records! {
    /// Identifies a state that the voters have agreed on. A later state has a greater pair.
    pub struct ExcerptVersion {
        /// The epoch.
        pub epoch: u64,
        /// The number of commands that could have changed an excerpt.
        pub revision: u64,
    }

    /// Asks a voter for excerpts.
    pub struct ClusterFollow<'a> {
        /// The oldest version that the sender accepts.
        pub version: ExcerptVersion,
        /// Whether the sender has the excerpt of that version, so that changes are enough.
        pub has_excerpt: bool,
        /// The number of signatures that the sender needs.
        pub needed: u16,
        /// The public keys of the voters that the sender knows, 32 bytes each.
        pub keys: &'a [u8],
    }

    /// Identifies an entry of an excerpt.
    pub struct ExcerptKey<'a> {
        /// The section, from 0 to 3.
        pub section: u8,
        /// The key in that section.
        pub key: &'a [u8],
    }

    /// An entry of an excerpt.
    pub struct ExcerptEntry<'a> {
        /// Its section and key.
        pub name: ExcerptKey<'a>,
        /// Its value.
        pub value: LongBytes<'a>,
    }

    /// Shows that the excerpt that results from the preceding changes was agreed.
    pub struct ExcerptProof<'a> {
        /// The excerpt's version.
        pub version: ExcerptVersion,
        /// The Merkle audit path of the member's own section, 32 bytes for each level.
        pub path: &'a [u8],
        /// The voters' signatures over the root. Each has 64 bytes, and follows the 32 bytes of its public key.
        pub signatures: &'a [u8],
    }

    /// A voter's signature over the root of all excerpts of one version.
    pub struct ClusterAttestation {
        /// The root.
        pub root: [u8; 32],
        /// The signature.
        pub signature: [u8; 64],
    }

    /// A voter's periodic report to its non-voters and to the other voters.
    pub struct ClusterPresence<'a> {
        /// Whether the voter can get commands decided.
        pub has_quorum: bool,
        /// The log position that it has applied.
        pub position: u64,
        /// The members to which it can pass a [`ClusterRouted`]. Bit `n % 8` of byte `n / 8` stands for replica `n`.
        pub reached: &'a [u8],
    }

    /// A call or a reply from or to a non-voter. Voters pass it on unchanged.
    pub struct ClusterRouted<'a> {
        /// The sender's replica number.
        pub from: u16,
        /// The recipient's replica number.
        pub to: u16,
        /// `Call` or `Reply`.
        pub kind: ClusterFrameKind,
        /// The body of that frame.
        pub body: LongBytes<'a>,
        /// The sender's signature over the recipient's fingerprint, the kind and the body.
        pub signature: [u8; 64],
    }

    /// The request of a call by which a non-voter has a voter submit a command.
    pub struct ForwardedCommand<'a> {
        /// An encoded [`super::ReplicatedCommand`].
        pub command: LongBytes<'a>,
        /// The key of a value to read after the command; may be empty.
        pub read: &'a [u8],
    }

    /// The answer to a [`ForwardedCommand`].
    pub struct ForwardedResult<'a> {
        /// A revision that includes the command.
        pub revision: u64,
        /// The result.
        pub response: ForwardedResponse<'a>,
    }
}

messages! {
    /// One change of an excerpt. An `Excerpt` frame holds any number of them.
    pub enum ExcerptChange<'a> {
        /// Removes all entries. The byte is 0.
        Clear(u8) = 0,
        /// Adds or replaces an entry.
        Put(ExcerptEntry<'a>) = 1,
        /// Removes an entry.
        Delete(ExcerptKey<'a>) = 2,
    }
}

messages! {
    /// The result of a [`ForwardedCommand`]. The byte of a variant without data is 0.
    pub enum ForwardedResponse<'a> {
        /// The command was applied at this position.
        Done(u64) = 0,
        /// A condition failed, because the version is this one.
        Changed(u64) = 1,
        /// The command was rejected, for this reason.
        Rejected(&'a [u8]) = 2,
        /// The value that was read. Its key is empty.
        Value(ReplicatedValue<'a>) = 3,
        /// There is no such value.
        Absent(u8) = 4,
        /// The command was applied earlier.
        Repeated(u8) = 5,
        /// The voter has too many pending commands.
        Busy(u8) = 6,
        /// The command has no result yet, and may still be applied.
        Undecided(u8) = 7,
    }
}
