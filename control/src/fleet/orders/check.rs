//! The call by which an author asks each participant, before it submits an order, whether the participant would run its
//! part. The answer only makes a refusal immediate: every participant checks the recorded order again.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_cluster::LocalMember;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Location, Order, Role};
use dwcp_outcome::released::MEMBER_DRAINING;
use serde::{Deserialize, Serialize};

use super::access::access;
use super::audit::audit;
use super::routes::older_partner;
use crate::fleet::Fleet;
use crate::swarm::{LocalPath, PartOptions, Release, SwarmError};
use crate::util::clean;

/// The name of the service. A request is an [`Order`] in JSON, and the caller is its author.
pub(crate) const CHECK_SERVICE: &str = "order check";

/// A participant's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    /// A source has scanned the data.
    Scanned { bytes: u64, files: u64, coded_thousandths: u16 },
    /// A source holds the data set, whose size the author knows.
    Holds,
    /// A receiver would accept the data.
    Accepts { free_bytes: u64 },
    /// The author lacks a right.
    Denied(String),
    /// The path cannot be used.
    Invalid(String),
    /// The participant cannot start a part at present.
    Unavailable(String),
}

/// Asks one participant. A member that does not answer is unavailable.
pub(super) async fn ask(
    fleet: Arc<Fleet>,
    local: Arc<LocalMember>,
    name: String,
    order: Arc<Order>,
) -> Answer {
    let unavailable = |reason: &str| Answer::Unavailable(format!("{name} {reason}"));
    let Some(replica) = local.roster().by_name(&name).map(|member| member.replica) else {
        return Answer::Invalid(format!("{name} is not a member (`dwcp cluster list` lists them)"));
    };
    let timeout = if order.sources.contains(&name) { SCAN_TIMEOUT } else { SPACE_TIMEOUT };
    let request = serde_json::to_vec(order.as_ref()).unwrap_or_default();
    let reply = tokio::select! {
        biased;
        reply = local.call_idempotent(replica, CHECK_SERVICE, request, timeout) => reply,
        () = silence(&fleet, &name) => return unavailable("is unreachable"),
    };
    let text = |text: String| clean(text.as_bytes());
    match reply.map(|reply| serde_json::from_slice(&reply)) {
        Ok(Ok(Answer::Denied(reason))) => Answer::Denied(text(reason)),
        Ok(Ok(Answer::Invalid(reason))) => Answer::Invalid(text(reason)),
        Ok(Ok(Answer::Unavailable(reason))) => Answer::Unavailable(text(reason)),
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => unavailable("sent an answer that this version does not understand"),
        Err(error) => unavailable(&format!("did not answer: {error}")),
    }
}

/// Returns when the member's heartbeats stop. A scan may take minutes, but nothing should wait that long for a dead node.
pub(crate) async fn silence(fleet: &Fleet, name: &str) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if fleet.gossip.ages().get(name).is_some_and(|age| *age >= SILENCE_MAX) {
            return;
        }
    }
}

/// Answers the request of the member `from`.
pub(crate) async fn answer_check(
    fleet: &Fleet,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Vec<u8> {
    serde_json::to_vec(&check(fleet, local, from, request).await).unwrap_or_default()
}

/// This node's part in an order that has not been submitted, and to which its author has the right.
pub(super) struct Admitted {
    pub(super) order: Order,
    pub(super) role: Role,
    pub(super) path: LocalPath,
    pub(super) options: PartOptions,
    /// Set at the receiver of an atomic order.
    release: Option<Release>,
    /// This node's name.
    pub(super) node: String,
}

/// Parses the order that the member `from` asks about, and checks its rights. The error is the refusal.
pub(super) fn admit(
    fleet: &Fleet,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Result<Admitted, Answer> {
    let (mesh, roster) = (fleet.node.mesh(), local.roster());
    let author = roster.by_replica(from).and_then(|member| mesh.member(&member.fingerprint));
    let (Some(author), Some(node)) = (author, mesh.local().map(|member| &member.name)) else {
        return Err(Answer::Unavailable(
            "a participant has not yet learned that the author is a member".into(),
        ));
    };
    let order = Order::decode(request, &author.name)
        .map_err(|invalid| Answer::Invalid(format!("{node}: {invalid}")))?;
    let role = order.role(node).ok_or_else(|| Answer::Invalid(format!("{node} is not a participant")))?;
    let access = access(fleet, author, None, &order, role).map_err(|reason| {
        audit(fleet, None, &author.name, 403, &format!("refused: {reason}"));
        Answer::Denied(reason)
    })?;
    if let Some(reason) = older_partner(fleet, &roster, &order, role) {
        return Err(Answer::Invalid(reason));
    }
    if !mesh.config.enabled || fleet.node.lock().jobs.is_draining() {
        return Err(Answer::Unavailable(format!("{node} {MEMBER_DRAINING}")));
    }
    Ok(Admitted {
        order,
        role,
        path: access.data,
        options: access.options,
        release: access.release,
        node: node.clone(),
    })
}

async fn check(fleet: &Fleet, local: &LocalMember, from: ReplicaId, request: &[u8]) -> Answer {
    let Admitted { order, role, path, options, release, node } = match admit(fleet, local, from, request) {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal,
    };
    let location = if role == Role::Source { &order.from } else { &order.into };
    let result = match role {
        Role::Source if *location == Location::Pool => Ok(Answer::Holds),
        Role::Source => fleet.swarms.scan_order(&order, &path, &options).await.map(|scan| Answer::Scanned {
            bytes: scan.bytes,
            files: scan.files,
            coded_thousandths: scan.coded_thousandths,
        }),
        Role::Receiver => check_destination(fleet, &path, &options, release).await,
    };
    result.unwrap_or_else(|error: SwarmError| {
        let reason = format!("{node}:{}: {error}", location.path().unwrap_or("pool"));
        match error.code {
            ErrorCode::Forbidden => Answer::Denied(reason),
            ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout => Answer::Unavailable(reason),
            _ => Answer::Invalid(reason),
        }
    })
}

async fn check_destination(
    fleet: &Fleet,
    path: &LocalPath,
    options: &PartOptions,
    release: Option<Release>,
) -> Result<Answer, SwarmError> {
    if let Some(release) = release {
        fleet.swarms.check_switch(&release.directory).await?;
    }
    // Only the options with values depend on the destination.
    if !options.filters.is_empty() {
        fleet.swarms.locate(path, options).await?;
    }
    Ok(Answer::Accepts { free_bytes: fleet.swarms.space(path).await?.free_bytes })
}

/// Shorter than the HTTP timeout of a submission.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(9 * 60);
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(10);
