//! The values of the placement records.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The table of [`Entry`] values, by the ID of the data set.
pub const DATASETS: &str = "datasets";
/// The table of [`CopyRecord`] values, by the ID of the data set. The owner of a record is the copy's holder.
pub const COPIES: &str = "copies";
/// The table that marks members whose copies must not be relied on. Only the keys of its records matter.
pub const POOLS: &str = "pools";
/// In [`POOLS`]: the record's owner moves all its copies away.
pub const EVACUATE_KEY: &str = "evacuate";
/// In [`POOLS`]: the record's owner is about to leave the cluster.
pub const LEAVING_KEY: &str = "leaving";
/// The maximum number of copies that a rule can ask for.
pub const COPIES_MAX: u8 = 16;

/// The immutable description of a data set, with its first [`Policy`]. Each pool stores it next to the data.
///
/// Unknown fields are rejected, because a member must not follow a rule that it understands only in part.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The name of the data set.
    pub name: String,
    /// The fingerprint of the member that stored it, in hexadecimal.
    pub author: String,
    /// The selector of the members that may hold copies.
    pub holders: String,
    /// The selector of the members that may fetch it, in addition to its author; empty if there are none.
    pub readers: String,
    /// The number of copies.
    pub copies: u8,
    /// What must differ between the holders.
    pub spread: Spread,
    /// The size of one copy.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
    /// The time of its creation, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The time at which all copies are deleted, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

/// The fields of a [`Rule`] that its author or the owner key can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// As [`Rule::holders`].
    pub holders: String,
    /// As [`Rule::readers`].
    pub readers: String,
    /// As [`Rule::copies`].
    pub copies: u8,
    /// As [`Rule::spread`].
    pub spread: Spread,
    /// As [`Rule::expires_ms`].
    pub expires_ms: Option<u64>,
}

/// The failure domain of which each may hold only one of the required copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spread {
    /// Different members.
    #[default]
    Node,
    /// Different sites.
    Site,
    /// Different regions.
    Region,
}

/// A member's record about a data set. It is normally the author's; after a loss of the cluster's state, it is that of
/// a holder that listed the data set again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The rule.
    pub rule: Rule,
    /// The digest of the manifest in hexadecimal, once the source has been hashed.
    pub manifest: Option<String>,
    /// The time of the data set's removal, in milliseconds since the Unix epoch.
    pub removed_ms: Option<u64>,
    /// The policy that replaces the rule's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amendment: Option<Policy>,
    /// A rescan has written the entry, so the rule's lifetime may be outdated. Releases up to 0.6.0 ignore this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_rescan: bool,
}

/// A holder's statement that it has a complete copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyRecord {
    /// The digest of the copy's manifest in hexadecimal. It is empty if the copy is damaged, so that members of
    /// release 0.2.0, which ignore `damage`, do not count the copy either.
    pub manifest: String,
    /// The member to which a rebalance moves this copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_to: Option<String>,
    /// The other holders whose copies failed this holder's read-back.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub distrusts: BTreeSet<String>,
    /// The damage that the holder has found in its own copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<Damage>,
}

/// A difference between a copy and its manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Damage {
    /// Names the files that are affected.
    pub text: String,
    /// The time of the copy's last complete verification, as its pool stored it when the damage was found. A repair or
    /// a verification that passes changes that time, and so ends the damage.
    pub verified_ms: u64,
}

impl Rule {
    /// The ID of the data set. It is a digest of the rule, so no other member can claim to be its author.
    pub fn id(&self) -> String {
        blake3::hash(&self.to_bytes()).to_hex()[..32].to_owned()
    }

    /// The policy with which the data set was stored.
    pub fn policy(&self) -> Policy {
        let Self { holders, readers, copies, spread, expires_ms, .. } = self.clone();
        Policy { holders, readers, copies, spread, expires_ms }
    }

    /// The form in which a pool stores the rule.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a rule has only strings and numbers")
    }

    /// Parses the rule of a copy in a pool.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(Self::is_valid)
    }

    /// The name of the copy's directory in a pool.
    pub fn directory(&self) -> String {
        format!("{}.{}", self.name, self.id())
    }

    pub(super) fn is_valid(&self) -> bool {
        is_valid_name(&self.name)
            && is_digest(&self.author)
            && (1..=COPIES_MAX).contains(&self.copies)
            && self.bytes <= BYTES_MAX
    }
}

/// Whether a data set can have this name, which becomes part of a directory name and a URL.
pub fn is_valid_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !name.starts_with(['.', '-'])
}

/// A fingerprint or a digest as the records write it.
pub fn hex(bytes: &[u8; 32]) -> String {
    blake3::Hash::from(*bytes).to_hex().to_string()
}

pub(super) fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// 128 TiB. The sizes of all records that fit into the cluster's state then add up without overflow.
const BYTES_MAX: u64 = 1 << 47;
