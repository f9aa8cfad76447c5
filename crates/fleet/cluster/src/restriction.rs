//! Restricted membership: in a cluster with an owner key, only that key admits, removes and renames members.
//!
//! In a log of version 0.2.0, f + 1 members do all three, and such a log must replay to the same state. The action
//! `RestrictMembership` therefore turns these rules on permanently, once every member has announced that it knows them.
//! The announcements are ordinary values. Until then, a member neither submits nor approves a command that breaks the rules.
use dwcp_abi::wire::MemberInfo;
use dwcp_consensus::{Member, ReplicaId};

use crate::announcement;
use crate::kv::Values;
use crate::signature::{Purpose, SecretKey, Statement};
use crate::text::clean;

pub(crate) const ADMISSION_NEEDS_OWNER_KEY: &str = "this cluster admits a new node only with its owner key; run `dwcp \
    cluster token` on the member that has the key, or pass --owner-key FILE to that command";
pub(crate) const REMOVAL_NEEDS_OWNER_KEY: &str = "removing another member needs the owner key; run the command on the \
    member that has the key, or pass --owner-key FILE. `dwcp cluster owner-key create --replace` replaces a lost key";
const RENAMING_NEEDS_OWNER_KEY: &str =
    "a member gets another name only with an invitation; join under the previous name (--node-id NAME)";

/// Checks the join of a node that has no invitation. `known_name` is its name if it is a member already. Such a node has
/// lost its records, and gains nothing by joining again.
pub(crate) fn check_uninvited(about: &MemberInfo<'_>, known_name: Option<&str>) -> Result<(), &'static str> {
    match known_name {
        None => Err(ADMISSION_NEEDS_OWNER_KEY),
        Some(name) if name != clean(about.name) => Err(RENAMING_NEEDS_OWNER_KEY),
        Some(_) => Ok(()),
    }
}

/// The key of the value in which a member announces that it knows these rules.
pub(crate) fn announcement_key(replica: ReplicaId) -> String {
    format!("{}/restriction", announcement::key(replica))
}

/// The value of an announcement. A replica key belongs to one membership, so the statement needs no fields.
pub(crate) fn sign_announcement(key: &SecretKey) -> [u8; 64] {
    key.sign(&Statement::new(Purpose::Restriction, &[]))
}

/// Whether `values` holds an announcement that the member has signed with its current key.
pub(crate) fn has_announced(values: &Values, member: &Member) -> bool {
    let value = values.get(&announcement_key(member.replica));
    let signature = value.and_then(|value| <[u8; 64]>::try_from(value.bytes.as_slice()).ok());
    let statement = Statement::new(Purpose::Restriction, &[]);
    signature.is_some_and(|signature| statement.is_signed_by(&member.keys.0, &signature))
}
