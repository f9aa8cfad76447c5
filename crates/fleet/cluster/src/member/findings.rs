//! Describes the faults of a cluster that only an operator can fix: lost state, and members that run twice.
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};
use std::time::Instant;

use super::LocalMember;
use crate::duplicates::Duplicates;

/// A fault and its fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// A stable name for the kind of fault.
    pub id: &'static str,
    /// What is wrong.
    pub detail: String,
    /// What the operator should do.
    pub fix: String,
}

impl LocalMember {
    /// The names of the members that run on two or more machines at present, sorted.
    pub fn duplicates(&self) -> Vec<String> {
        let roster = self.roster();
        let replicas = self.duplicates_mut().all(Instant::now());
        let members = replicas.into_iter().filter_map(|replica| roster.by_replica(replica));
        let mut names: Vec<String> = members.map(|member| member.name.clone()).collect();
        names.sort();
        names
    }

    pub(super) fn duplicates_mut(&self) -> MutexGuard<'_, Duplicates> {
        self.duplicates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the cluster refuses changes, if its only voter has returned to an older state.
    pub fn outdated(&self) -> Option<Finding> {
        let evidence = self.continuity.evidence.borrow();
        let (voter, newer) = match &evidence.witness {
            Some(witness) => ("this node", witness.as_str()),
            None => (evidence.outdated_voter.as_deref()?, "its members"),
        };
        Some(Finding {
            id: "outdated",
            detail: format!(
                "the cluster state of {voter} is older than that of {newer}, so changes are refused"
            ),
            fix: format!("run `dwcp cluster restore` on {voter}"),
        })
    }

    /// The present faults, worst first.
    pub fn findings(&self) -> Vec<Finding> {
        let evidence = self.continuity.evidence.borrow().clone();
        let about = |id, names: BTreeSet<String>, detail: &str, fix: &str| {
            let names = Vec::from_iter(names).join(", ");
            (!names.is_empty()).then(|| Finding {
                id,
                detail: format!("{detail}: {names}"),
                fix: fix.to_owned(),
            })
        };
        let claims = about(
            "possibly_outdated",
            evidence.claimants,
            "these members report, without proof, that this node's cluster state is older than theirs",
            "if this node has returned to a snapshot, run `dwcp cluster restore`",
        );
        let latecomers = about(
            "incomplete_restore",
            evidence.latecomers,
            "these members returned with newer records than the cluster was restored from",
            "check the members and releases, and repeat any lost removal or release; a restart clears this warning",
        );
        let duplicates = about(
            "duplicate",
            self.duplicates().into_iter().collect(),
            "several machines run with the same identity, and only one of them gets each order",
            "on the clone, stop dwcp, delete identity.pem and cluster.db*, start it, and join under a new name",
        );
        [self.outdated(), claims, latecomers, duplicates].into_iter().flatten().collect()
    }
}
