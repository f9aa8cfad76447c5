//! The queries with which this node checks its own pool and the copies in it.
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use dwcp_abi::ipc::pool::{Damaged, Verified, Verify};
use dwcp_abi::ipc::swarm::{Command, PathQuery};
use dwcp_orchestration::placement::Damage;
use dwcp_sys::clock::monotonic_ns;

use super::messages::{local_path, milliseconds};
use super::{LocalPath, ManifestRoot, SHORT_TIMEOUT, SwarmError, Swarms, TREE_TIMEOUT, no_result};
use crate::util::{clean, lock};

/// One step in the verification of a copy. The fields are those of [`Verify`].
#[derive(Debug, Clone)]
pub(crate) struct VerifyStep {
    pub(crate) copy: LocalPath,
    pub(crate) rule: Vec<u8>,
    pub(crate) root: ManifestRoot,
    pub(crate) first_piece: u32,
    pub(crate) duration: Duration,
    pub(crate) bytes_per_s: Option<u64>,
}

/// The result of a [`VerifyStep`].
#[derive(Debug, Clone)]
pub(crate) enum VerifyResult {
    Intact(Verified),
    Damaged(FoundDamage),
}

/// Damage in one of this node's copies.
#[derive(Debug, Clone)]
pub(crate) struct FoundDamage {
    pub(crate) damage: Damage,
    /// When the dataplane found it, as [`monotonic_ns`]. It counts only against a verification that had started by then,
    /// because a later one reads the piece itself, and an operator may have restored the file.
    pub(crate) found_ns: u64,
}

impl FoundDamage {
    pub(super) fn from_report(report: &Damaged<'_>) -> Self {
        let damage = Damage { text: clean(report.text), verified_ms: report.verified_ms };
        // The dataplane is untrusted, and a time in the future would fail every verification until then.
        Self { damage, found_ns: report.found_ns.min(monotonic_ns()) }
    }

    /// Stores this as the latest damage of `copy`. Parts report independently, so a later one may be known already.
    pub(crate) fn insert_if_latest(self, latest: &mut BTreeMap<String, Self>, copy: String) {
        if latest.get(&copy).is_none_or(|known| self.found_ns >= known.found_ns) {
            latest.insert(copy, self);
        }
    }
}

impl Swarms {
    /// Fails with `ErrorCode::Changed` if a directory is the pool of another node.
    pub(crate) async fn check_pool(&self, pool: &Path) -> Result<(), SwarmError> {
        let pool =
            LocalPath { export: Some(pool.to_owned()), path: Vec::new(), privileged: false, may_read: true };
        let command = |token| Command::CheckPool(PathQuery { token, path: local_path(&pool) });
        self.query(SHORT_TIMEOUT, command).await.map(drop)
    }

    pub(crate) async fn verify_own_copy(&self, step: &VerifyStep) -> Result<VerifyResult, SwarmError> {
        let command = |token| {
            Command::VerifyCopy(Verify {
                token,
                path: local_path(&step.copy),
                rule: &step.rule,
                root: step.root,
                first_piece: step.first_piece,
                duration_ms: milliseconds(step.duration),
                bytes_per_s: step.bytes_per_s.unwrap_or(0),
            })
        };
        self.query(TREE_TIMEOUT, command).await?.verified.ok_or_else(no_result)
    }

    /// Records on disk that a whole copy has just been verified.
    pub(crate) async fn mark_verified(&self, copy: &LocalPath) -> Result<(), SwarmError> {
        let command = |token| Command::MarkVerified(PathQuery { token, path: local_path(copy) });
        self.query(SHORT_TIMEOUT, command).await.map(drop)
    }

    /// The damage that parts have found since the last call, by the copy's name in the pool.
    pub(crate) fn take_damage(&self) -> BTreeMap<String, FoundDamage> {
        std::mem::take(&mut lock(&self.table).damage)
    }
}
