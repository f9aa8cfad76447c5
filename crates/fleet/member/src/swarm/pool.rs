//! The requests to verify a copy in this node's pool, and their results.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_abi::ipc::pool::Verified;
use dwcp_orchestration::placement::Damage;

use super::{LocalPath, ManifestRoot};

/// One step in the verification of a copy.
#[derive(Debug, Clone)]
pub struct VerifyStep {
    pub copy: LocalPath,
    pub rule: Vec<u8>,
    pub root: ManifestRoot,
    pub first_piece: u32,
    pub duration: Duration,
    pub bytes_per_s: Option<u64>,
}

/// The result of a [`VerifyStep`].
#[derive(Debug, Clone)]
pub enum VerifyResult {
    Intact(Verified),
    Damaged(FoundDamage),
}

/// Damage in one of this node's copies.
#[derive(Debug, Clone)]
pub struct FoundDamage {
    pub damage: Damage,
    /// When the dataplane found it, by the monotonic clock. It counts only against a verification that had started by then,
    /// because a later one reads the piece itself, and an operator may have restored the file.
    pub found_ns: u64,
}

impl FoundDamage {
    /// Stores this as the latest damage of `copy`. Parts report independently, so a later one may be known already.
    pub fn insert_if_latest(self, latest: &mut BTreeMap<String, Self>, copy: String) {
        if latest.get(&copy).is_none_or(|known| self.found_ns >= known.found_ns) {
            latest.insert(copy, self);
        }
    }
}
