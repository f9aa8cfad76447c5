//! A voter's reports of its quorum and of the members that it reaches.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFrameKind, ClusterPresence};
use dwcp_consensus::{Bytes, ReplicaId};

use super::LocalMember;
use crate::encoding::to_vec;
use crate::error::SubmitError;
use crate::role::is_voter;
use crate::routes::MemberSet;

/// One report.
#[derive(Debug, Clone, Default)]
pub(super) struct Presence {
    has_quorum: bool,
    position: u64,
    reached: MemberSet,
    duplicates: BTreeSet<ReplicaId>,
}

impl Presence {
    pub(super) fn encode(&self) -> Bytes {
        let reached = self.reached.clone().with_duplicates(&self.duplicates);
        to_vec(&ClusterPresence { has_quorum: self.has_quorum, position: self.position, reached: &reached })
            .into()
    }

    /// The report for a non-voter that knows only these members.
    pub(super) fn limited_to(&self, members: &[ReplicaId]) -> Self {
        let reached = members.iter().copied().filter(|member| self.reached.contains(*member)).collect();
        let duplicates = members.iter().copied().filter(|member| self.duplicates.contains(member)).collect();
        Self { reached, duplicates, ..*self }
    }

    /// Whether a non-voter that has the `previous` report needs this one. Duplicates expire unless they are repeated.
    pub(super) fn has_news(&self, previous: &Self) -> bool {
        self.has_quorum != previous.has_quorum
            || self.reached != previous.reached
            || !self.duplicates.is_empty()
    }
}

impl LocalMember {
    /// Reports to the other voters and to this voter's non-voters, periodically and after each change.
    pub(super) async fn report_presence(self: Arc<Self>) {
        let key = self.key.public();
        loop {
            let attestations = self.publications.borrow().attestations_by(&key);
            // A cluster that has never had a non-voter may have members that do not know these frames.
            if !attestations.is_empty() {
                let now = Instant::now();
                let shared = self.routes.shared(&self.connections.reached());
                self.duplicates_mut().handle_shared(&shared, now);
                // Voters do not repeat each other's reports, because those would then never expire.
                let duplicates = self.duplicates_mut().observed(now);
                let presence = Presence { duplicates, ..self.presence(self.routes.linked()) }.encode();
                for voter in self.connections.reached() {
                    self.connections.send(voter, ClusterFrameKind::Presence, presence.clone());
                    // The repetition repairs a lost signature, and informs a voter that has restarted.
                    for attestation in &attestations {
                        self.connections.send(
                            voter,
                            ClusterFrameKind::Attestation,
                            to_vec(attestation).into(),
                        );
                    }
                }
                let duplicates = self.duplicates_mut().all(now);
                self.choose_custodians();
                self.presence.send_replace(Presence { duplicates, ..self.presence(self.reached()) });
            }
            tokio::time::sleep(INTERVAL_MIN).await;
            drop(tokio::time::timeout(INTERVAL - INTERVAL_MIN, self.routes.changed.notified()).await);
        }
    }

    pub(super) fn presence(&self, reached: Vec<ReplicaId>) -> Presence {
        let view = self.view();
        let has_quorum = view.is_deciding && matches!(self.timeout_error(), SubmitError::Timeout);
        Presence {
            has_quorum,
            position: view.stats.position,
            reached: reached.into_iter().collect(),
            ..Presence::default()
        }
    }

    /// Handles another voter's `Presence` frame.
    pub(super) fn handle_presence(&self, from: ReplicaId, body: &[u8]) {
        if let Ok(presence) = ClusterPresence::decode(body) {
            // A voter must not make other voters count towards the quorum that this one reaches.
            let listed = MemberSet::from_wire(presence.reached);
            let non_voters: MemberSet = listed.iter().filter(|member| !is_voter(*member)).collect();
            self.routes.set_beyond(from, non_voters);
            self.duplicates_mut().handle_report(MemberSet::duplicates_in(presence.reached), Instant::now());
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(200);
