//! The member's side of a join: checks the node's token or invitation, and submits its admission to consensus.
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    ClusterAdmitted, ClusterEnroll, ClusterFrameKind, ClusterJoin, Credentials, Enrollment, MemberInfo,
    ReplicatedCommand,
};
use dwcp_consensus::{ReplicaId, Wire};
use dwcp_sys::identity::Fingerprint;

use super::LocalMember;
use crate::attributes::Attributes;
use crate::encoding::to_vec;
use crate::join::NOT_REACHABLE;
use crate::outcome::Outcome;
use crate::pending::CommandResponse;
use crate::role::Role;
use crate::text::clean;
use crate::{invitation, join, membership_proof, role};

/// Outstanding join tokens. Each is valid once, for one hour.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    /// Keyed by the secret's hash, so that a memory dump reveals no usable token.
    valid: Mutex<BTreeMap<[u8; 32], Instant>>,
}

impl Tokens {
    pub(crate) fn add(&self, secret: &[u8; 16]) {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.retain(|_, issued| issued.elapsed() < TOKEN_LIFETIME);
        while valid.len() >= TOKENS_MAX {
            valid.pop_first();
        }
        valid.insert(*blake3::hash(secret).as_bytes(), Instant::now());
    }

    fn holds(&self, secret: &[u8; 16]) -> bool {
        let valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.get(blake3::hash(secret).as_bytes()).is_some_and(|issued| issued.elapsed() < TOKEN_LIFETIME)
    }

    fn take(&self, secret: &[u8; 16]) -> bool {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        let issued = valid.remove(blake3::hash(secret).as_bytes());
        issued.is_some_and(|issued| issued.elapsed() < TOKEN_LIFETIME)
    }
}

/// A decoded `Enroll` frame.
struct JoinRequest<'a> {
    join: ClusterJoin<'a>,
    credentials: Credentials<'a>,
    certificate: &'a [u8],
}

impl<'a> JoinRequest<'a> {
    fn enrollment(&self) -> Enrollment<'a> {
        let candidate = join::replicated_candidate(&self.join, self.certificate);
        Enrollment { candidate, credentials: self.credentials }
    }

    fn invited(&self) -> Option<Enrollment<'a>> {
        if self.credentials.invitation.is_empty() { None } else { Some(self.enrollment()) }
    }
}

/// Admits the node that sent this frame, and waits for the first epoch that includes it. Returns the body of the
/// `Admitted` frame, or the reason for a refusal.
pub(super) async fn process_join(
    local: &LocalMember,
    certificate: &[u8],
    kind: ClusterFrameKind,
    body: &[u8],
) -> Result<Vec<u8>, String> {
    if !local.is_voter() {
        return Err(role::NEEDS_VOTER.into());
    }
    if kind == ClusterFrameKind::Identify {
        return Ok(membership_proof::show(&local.directory, &local.roster(), &local.fingerprint)?);
    }
    let invalid = |error| format!("invalid join request: {error}");
    // With `Join`, the node only asks for this member's address, which does not consume the token.
    if kind == ClusterFrameKind::Join {
        if !local.tokens.holds(&ClusterJoin::decode(body).map_err(invalid)?.secret) {
            return Err(UNKNOWN_TOKEN.into());
        }
        let address = local.address().map(String::into_bytes);
        return address
            .ok_or_else(|| "this member was removed from the cluster; join through another one".into());
    }
    let ClusterEnroll { join, credentials } = ClusterEnroll::decode(body).map_err(invalid)?;
    let request = JoinRequest { join, credentials, certificate };
    authorize(local, &request)?;
    let about = MemberInfo::decode(join.about).map_err(|error| error.to_string())?;
    // A node without an address only dials out, so it can join only as a non-voter.
    if about.address.is_empty() {
        local.ensure_restricted().map_err(|error| error.to_string())?;
    } else {
        dial_back(local, certificate, about.address).await?;
    }
    // Admit one node per epoch. If many entered together, the quorum would consist of nodes that have no state yet.
    let _one_at_a_time = match request.invited() {
        Some(_) => {
            Some(tokio::time::timeout(QUEUE_TIMEOUT, local.admitting.lock()).await.map_err(|_| QUEUE_FULL)?)
        }
        None => None,
    };
    let replica = submit_admission(local, &request).await?;
    let anchor = local
        .wait_for_admission(replica, &join)
        .await
        .ok_or("the cluster admitted the node, but its first epoch did not start in time")?;
    let mut response = to_vec(&ClusterAdmitted { cluster: local.cluster, replica: replica.0 });
    response.extend(anchor.encoded());
    let (name, invited) = (clean(about.name), request.invited().is_some());
    tracing::info!(component = "acp", name, replica = replica.0, invited, "node admitted");
    Ok(response)
}

/// Checks the invitation, or consumes the token. Nothing is dialled or submitted for a node that has neither.
fn authorize(local: &LocalMember, request: &JoinRequest<'_>) -> Result<(), &'static str> {
    let roster = local.roster();
    if let Some(enrollment) = request.invited() {
        let terms = invitation::verify(&enrollment, &local.cluster, roster.owner_key.as_ref())?;
        if terms.expires_at < join::unix_s() {
            return Err("the invitation has expired; create another with `dwcp cluster token`");
        }
        let invited = Role::invited(&Attributes::from_wire(&terms.attributes))?;
        if invited == Some(Role::NonVoter) && !roster.is_restricted {
            return Err(role::NEEDS_RESTRICTION);
        }
        return Ok(());
    }
    if local.tokens.take(&request.join.secret) { Ok(()) } else { Err(UNKNOWN_TOKEN) }
}

async fn submit_admission(local: &LocalMember, request: &JoinRequest<'_>) -> Result<ReplicaId, String> {
    // A node that was admitted but missed the response is already a voter. Do not submit its admission again, because
    // there may be no quorum without it.
    let keys = (request.join.signing, request.join.random);
    let presented = local.connections.member(&Fingerprint::of_certificate(request.certificate));
    let is_member = local.view().epoch_config.is_some_and(|epoch_config| {
        epoch_config.members.iter().any(|member| Some(member.replica) == presented && member.keys == keys)
    });
    if is_member && let Some(replica) = presented {
        return Ok(replica);
    }
    let command = if local.roster().is_fleet_enabled {
        ReplicatedCommand::Enroll(request.enrollment())
    } else {
        // The state machine knows enrolments only after the cluster's first signed action.
        ReplicatedCommand::Admit(request.enrollment().candidate)
    };
    let (is_invited, start) = (request.invited().is_some(), Instant::now());
    if is_invited {
        // Without this check, a refused node could be admitted when the quorum returns, and would then never vote.
        let deadline = tokio::time::Instant::now() + super::actions::CHANGE_TIMEOUT;
        local.await_quorum(deadline).await.map_err(|error| error.to_string())?;
    }
    loop {
        let CommandResponse::Outcome(outcome) =
            local.submit(&command, None).await.map_err(|error| error.to_string())?
        else {
            return Err("this member missed the cluster's decision; run the command again".into());
        };
        return match outcome {
            Outcome::Admitted(replica) => Ok(replica),
            Outcome::Rejected(why) => Err(why.into()),
            // Approvals expire with their epoch, and each concurrent join starts a new one.
            Outcome::NeedsApproval(_) if is_invited && start.elapsed() < APPROVAL_TIMEOUT => continue,
            Outcome::NeedsApproval(approvals) if is_invited => Err(format!(
                "only {} of {} required members approved the invitation; check the clocks of the members and of this \
                 node, and run the command again",
                approvals.given, approvals.needed
            )),
            Outcome::NeedsApproval(approvals) => Err(format!(
                "{approvals} (run `dwcp cluster token` there, and join through it within five minutes). An \
                 invitation from the member that has the owner key needs no further approval"
            )),
            Outcome::Done(_) | Outcome::Changed(_) => Err("unexpected response from the cluster".into()),
        };
    }
}

/// Checks that the node is reachable at its advertised address. An unreachable member would still count towards the
/// quorum, and a cluster of two could not even remove it.
async fn dial_back(local: &LocalMember, certificate: &[u8], address: &[u8]) -> Result<(), String> {
    let fingerprint = Fingerprint::of_certificate(certificate);
    // Skip the check for an existing member that lost its records or missed the response. It already counts towards the
    // quorum.
    if local.connections.member(&fingerprint).is_some() {
        return Ok(());
    }
    let address = clean(address);
    local.connections.try_reach(fingerprint, &address).await.map_err(|error| {
        format!(
            "{NOT_REACHABLE} at {address}: {error}. Open that port to the members, or \
             specify an address that they can reach (--address HOST:PORT), and join again. An invitation stays \
             valid; a `dwcp1-` token needs a new one (`dwcp cluster token`)"
        )
    })
}

const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
const TOKENS_MAX: usize = 64;
const UNKNOWN_TOKEN: &str =
    "the token is unknown, used or older than an hour; create one with `dwcp cluster token`";
/// How long an invited node waits for the admissions before its own.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(45);
const QUEUE_FULL: &str = "too many other nodes are joining through this member; run the command again";
/// How long the admission of an invited node is submitted again while it lacks approvals.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(15);
