//! The queries with which this node checks its own pool and the copies in it.
use std::collections::BTreeMap;
use std::path::Path;

use dwcp_abi::ipc::pool::{Damaged, Verify};
use dwcp_abi::ipc::swarm::{Command, PathQuery};
use dwcp_orchestration::placement::Damage;
use dwcp_sys::clock::monotonic_ns;

use super::messages::{local_path, milliseconds};
use super::{
    FoundDamage, LocalPath, SHORT_TIMEOUT, SwarmError, Swarms, TREE_TIMEOUT, VerifyResult, VerifyStep,
    no_result,
};
use crate::util::{clean, lock};

pub(super) fn found_damage(report: &Damaged<'_>) -> FoundDamage {
    let damage = Damage { text: clean(report.text), verified_ms: report.verified_ms };
    // The dataplane is untrusted, and a time in the future would fail every verification until then.
    FoundDamage { damage, found_ns: report.found_ns.min(monotonic_ns()) }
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
