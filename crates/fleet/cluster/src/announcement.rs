//! A member's signed statement that it understands signed actions. It also carries the member's data address.
//!
//! Signed actions apply only from the position of the log at which every member has announced, so that a log of version
//! 0.1.0 replays to the same state. Until then, announcements are ordinary values. Any member can overwrite a value, but
//! the signature keeps it from announcing for another member.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Announcement, MemberInfo};
use dwcp_consensus::{Member, ReplicaId};

use crate::kv::Values;
use crate::signature::{Purpose, SecretKey, Statement};
use crate::text::printable;

/// The key prefix of the values that hold announcements.
pub(crate) const PREFIX: &str = "dwcp/support/";
/// The refusal of a command that needs the announcements of all members.
pub(crate) const MISSING: &str = "a member has not announced support for this command; `dwcp cluster status` marks it. \
    Start it, upgrade it, or use `dwcp cluster remove`";

/// The key of the value that holds a member's announcement.
pub(crate) fn key(replica: ReplicaId) -> String {
    format!("{PREFIX}{}", replica.0)
}

pub(crate) fn sign<'a>(key: &SecretKey, fingerprint: &[u8; 32], data_address: &'a str) -> Announcement<'a> {
    let data_address = data_address.as_bytes();
    Announcement { data_address, signature: key.sign(&statement(fingerprint, data_address)) }
}

/// Returns the data address if the member signed this announcement with its current key.
pub(crate) fn verify<'a>(announcement: &Announcement<'a>, member: &Member) -> Option<&'a str> {
    let fingerprint = MemberInfo::decode(&member.about).ok()?.fingerprint;
    let statement = statement(&fingerprint, announcement.data_address);
    if !statement.is_signed_by(&member.keys.0, &announcement.signature) {
        return None;
    }
    printable(announcement.data_address)
}

/// Returns the member's data address if `values` holds a valid announcement of it.
pub(crate) fn stored<'a>(values: &'a Values, member: &Member) -> Option<&'a str> {
    verify(&Announcement::decode(&values.get(&key(member.replica))?.bytes).ok()?, member)
}

/// The statement needs no cluster ID, because a replica key is generated for one membership.
fn statement(fingerprint: &[u8; 32], data_address: &[u8]) -> Statement {
    Statement::new(Purpose::Announcement, &[fingerprint, data_address])
}
