//! Forms a cluster of nodes that share an owner key and a list of seeds, without an operator. This file has the single
//! steps. The task of `dwcp server --bootstrap` and the route of `dwcp cluster bootstrap` call them.
use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use dwcp_api::{ClusterBootstrapRequest, ClusterNode, Problem};
use dwcp_cluster::{Attributes, ClusterError, JoinPermit, LocalMember, OwnerKey, Role, VOTERS_DEFAULT};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::ClusterHandle;
use crate::cluster::errors::failure;
use crate::cluster::operations::{LIFETIME_DEFAULT_S, create, terms};
use crate::http::ApiError;

/// The cluster to create or join.
pub(crate) struct Bootstrap {
    /// The cluster addresses of the voters. There is at least one, and none is repeated.
    pub(super) seeds: Vec<String>,
    pub(super) key: OwnerKey,
}

/// The result of trying to join.
#[derive(PartialEq, Eq)]
pub(super) enum Joined {
    Member,
    /// This node is the first seed, and no other seed accepts connections.
    Alone,
}

/// Why one seed did not admit this node.
struct Refusal {
    stage: Stage,
    reason: String,
}

/// The step at which a join through one seed failed. A later step says more about the cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The seed accepts no connection.
    Connection,
    /// The seed cannot admit any node, for example because it is a non-voter.
    Identification,
    /// The seed's cluster has another owner key.
    Verification,
    /// A voter of the right cluster has considered this node.
    Admission,
}

impl Bootstrap {
    pub(super) fn new(request: ClusterBootstrapRequest) -> Result<Self, ApiError> {
        let mut seeds = request.seeds;
        let mut seen = BTreeSet::new();
        seeds.retain(|seed| seen.insert(seed.clone()));
        if !(1..=SEEDS_MAX).contains(&seeds.len()) {
            return Err(ApiError::unprocessable(format!(
                "the number of seeds must be from 1 to {SEEDS_MAX}"
            )));
        }
        let key = request.owner_key.0.parse().map_err(failure)?;
        Ok(Self { seeds, key })
    }

    /// Asks each of the other seeds once to admit this node.
    pub(super) async fn join(&self, handle: &ClusterHandle) -> Result<Joined, ApiError> {
        let own_address = handle.node.settings().config.consensus.address.clone();
        if own_address.is_empty() {
            let status = StatusCode::UNPROCESSABLE_ENTITY;
            return Err(ApiError::new(status, Problem::CONFIGURATION, "No address", NO_ADDRESS));
        }
        let attributes = self.role_of(&own_address).map(Role::attributes).unwrap_or_default();
        let mut refusals = Vec::new();
        for seed in self.seeds.iter().filter(|seed| **seed != own_address) {
            let Err(refusal) = self.join_through(handle, seed, &attributes).await else {
                handle.cluster.store_membership_proof(&self.key).map_err(failure)?;
                return Ok(Joined::Member);
            };
            refusals.push(refusal);
        }
        // A seed that accepts connections may be in a cluster, so this node must not create a second one.
        let is_alone = refusals.iter().all(|refusal| refusal.stage == Stage::Connection);
        if is_alone && self.seeds[0] == own_address { Ok(Joined::Alone) } else { Err(explain(refusals)) }
    }

    async fn join_through(
        &self,
        handle: &ClusterHandle,
        seed: &str,
        attributes: &Attributes,
    ) -> Result<(), Refusal> {
        let refusal =
            |stage, error: &dyn std::error::Error| Refusal { stage, reason: format!("{seed}: {error}") };
        let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(seed)).await;
        let connection = connection.unwrap_or_else(|elapsed| Err(elapsed.into()));
        connection.map_err(|error| refusal(Stage::Connection, &error))?;

        let terms = terms(handle, attributes.clone(), LIFETIME_DEFAULT_S);
        let invitation = match handle.cluster.invite_self(&self.key, seed, terms).await {
            Ok(invitation) => invitation,
            Err(ClusterError::Impossible(reason)) => {
                return Err(Refusal { stage: Stage::Verification, reason });
            }
            Err(error) => return Err(refusal(Stage::Identification, &error)),
        };
        let joined = handle.join_cluster(ClusterNode::default(), &JoinPermit::Invitation(invitation)).await;
        joined.map(drop).map_err(|error| refusal(Stage::Admission, &error))
    }

    /// Creates the cluster, with this node as its only member.
    pub(super) async fn create(&self, handle: &ClusterHandle) -> Result<(), ApiError> {
        create(handle, ClusterNode::default(), Some(&self.key), &Attributes::default()).await?;
        handle.cluster.store_membership_proof(&self.key).map_err(failure)
    }

    /// The role that the seeds prescribe for the node at `address`, if any.
    fn role_of(&self, address: &str) -> Option<Role> {
        if self.seeds.iter().any(|seed| seed == address) {
            return Some(Role::Voter);
        }
        // Fewer seeds would not tolerate the loss of one voter, so the cluster then chooses further voters as usual.
        (self.seeds.len() >= VOTERS_DEFAULT).then_some(Role::NonVoter)
    }

    /// Gives this member the role that the seeds prescribe. A member changes only its own role, so members do not undo
    /// each other's changes while a rolling update gives them different seeds.
    pub(super) async fn correct_role(&self, local: &LocalMember) -> Result<(), ClusterError> {
        let roster = local.roster();
        // Until the member has caught up, its roster may be outdated.
        if !roster.is_caught_up {
            return Ok(());
        }
        let Some(own) = roster.by_fingerprint(&local.fingerprint()) else {
            return Ok(());
        };
        let Some(role) = self.role_of(&own.address).filter(|role| *role != Role::of(own.replica)) else {
            return Ok(());
        };
        let reached = local.reached();
        let is_voting = |seed: &String| {
            let mut voters = roster.members.iter().filter(|member| member.is_voter());
            voters.any(|voter| voter.address == *seed && reached.contains(&voter.replica))
        };
        // The cluster may need this member's vote until every seed votes and is reachable.
        if role == Role::NonVoter && !self.seeds.iter().all(is_voting) {
            return Ok(());
        }
        local.set_role(&self.key, own, role).await?;
        tracing::info!(
            component = "acp",
            role = role.name(),
            "changed this member's role to match the seeds"
        );
        Ok(())
    }
}

/// Finds the cause of a failed join among the refusals of all seeds.
fn explain(mut refusals: Vec<Refusal>) -> ApiError {
    refusals.sort_by_key(|refusal| refusal.stage);
    let reasons: Vec<&str> = refusals.iter().map(|refusal| refusal.reason.as_str()).collect();
    let reasons = reasons.join("; ");
    match refusals.pop() {
        // This answer is about this node, so the state of the other seeds does not matter.
        Some(Refusal { stage: Stage::Admission | Stage::Verification, reason }) => {
            ApiError::unprocessable(reason)
        }
        // The unreachable seeds are listed first, because they are probably the voters.
        Some(Refusal { stage: Stage::Identification, .. }) => {
            ApiError::unprocessable(format!("no seed can admit this node ({reasons})"))
        }
        Some(Refusal { stage: Stage::Connection, .. }) | None => {
            let detail = format!(
                "no seed is reachable ({reasons}); the first one answers only after it has founded the cluster. \
                 Check that it runs, and that its consensus.address is spelled as in the list"
            );
            ApiError::new(StatusCode::GATEWAY_TIMEOUT, Problem::NO_SEED, "No seed", detail)
        }
    }
}

const NO_ADDRESS: &str =
    "consensus.address is not set; set it to the address at which the other nodes reach this one";
/// Every seed votes.
const SEEDS_MAX: usize = dwcp_consensus::REPLICAS_MAX;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
