//! The call by which an author asks each participant, before it submits an order, whether the participant would run its
//! part. The answer only makes a refusal immediate: every participant checks the recorded order again.
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Invalid, Location, Order, Role, Terms};
use dwcp_outcome::call::{Reply, encode_reply};
use dwcp_outcome::{Cause, CauseKind};
use serde::{Deserialize, Serialize};

use super::access::{AccessError, access};
use super::audit::audit;
use crate::calls::{encode_request, unanswered};
use crate::fleet::Fleet;
use crate::ports::LocalMember;
use crate::swarm::{LocalPath, PartOptions, Release, SwarmError};

/// The name of the service. A request is an [`Order`] in JSON, and the caller is its author.
pub(crate) const CHECK_SERVICE: &str = "order check";

/// A participant's answer. In JSON, the refusal `R` is only its message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer<R = Cause> {
    /// A source has scanned the data.
    Scanned {
        bytes: u64,
        files: u64,
        coded_thousandths: u16,
        /// Equal stamps show that the data has not been touched.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp: Option<u64>,
    },
    /// A source holds the data set, whose size the author knows.
    Holds,
    /// A receiver would accept the data.
    Accepts { free_bytes: u64 },
    /// The author lacks a right.
    Denied(R),
    /// The order or its path cannot be used. With `NeedsUpgrade`, the participant does not understand the order.
    Invalid(R),
    /// The participant cannot start a part at present.
    Unavailable(R),
}

impl<R> Answer<R> {
    pub(super) fn refusal(&self) -> Option<&R> {
        match self {
            Self::Denied(refusal) | Self::Invalid(refusal) | Self::Unavailable(refusal) => Some(refusal),
            Self::Scanned { .. } | Self::Holds | Self::Accepts { .. } => None,
        }
    }

    fn map_refusal<T>(&self, convert: impl FnOnce(&R) -> T) -> Answer<T> {
        match self {
            &Self::Scanned { bytes, files, coded_thousandths, stamp } => {
                Answer::Scanned { bytes, files, coded_thousandths, stamp }
            }
            Self::Holds => Answer::Holds,
            &Self::Accepts { free_bytes } => Answer::Accepts { free_bytes },
            Self::Denied(refusal) => Answer::Denied(convert(refusal)),
            Self::Invalid(refusal) => Answer::Invalid(convert(refusal)),
            Self::Unavailable(refusal) => Answer::Unavailable(convert(refusal)),
        }
    }
}

impl Answer {
    fn encode(&self) -> Vec<u8> {
        let body = serde_json::to_vec(&self.map_refusal(Cause::to_string)).unwrap_or_default();
        encode_reply(body, self.refusal())
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let reply = Reply::decode(bytes);
        let answer: Answer<String> = serde_json::from_slice(reply.body).ok()?;
        Some(answer.map_refusal(|message| reply.refusal(message)))
    }
}

/// Asks one participant. A member that does not answer is unavailable.
pub(super) async fn ask(fleet: Rc<Fleet>, local: Rc<LocalMember>, name: String, order: Arc<Order>) -> Answer {
    let unavailable =
        |kind: CauseKind, reason: &str| Answer::Unavailable(Cause::new(kind, format!("{name} {reason}")));
    let Some(replica) = local.roster().by_name(&name).map(|member| member.replica) else {
        return Answer::Invalid(Cause::new(
            CauseKind::NotFound,
            format!("{name} is not a member (`dwcp cluster list` lists them)"),
        ));
    };
    let timeout = if order.sources.contains(&name) { SCAN_TIMEOUT } else { SPACE_TIMEOUT };
    let request = encode_request(order.as_ref());
    let reply = tokio::select! {
        biased;
        reply = local.call_idempotent(replica, CHECK_SERVICE, request, timeout) => reply,
        () = silence(&fleet, &name) => return unavailable(CauseKind::Unreachable, "is unreachable"),
    };
    match reply.map(|reply| Answer::decode(&reply)) {
        Ok(Some(answer)) => answer,
        Ok(None) => unavailable(CauseKind::Protocol, "sent an answer that this version does not understand"),
        Err(error) => Answer::Unavailable(unanswered(error).prefixed(&format!("{name} did not answer: "))),
    }
}

/// Asks the source whether it can read all of an order that is about to get a promise. Returns its objection.
pub(crate) async fn source_fault(fleet: &Rc<Fleet>, order: &Order, deadline_ms: u64) -> Option<Cause> {
    let mut strict = order.as_recorded();
    strict.terms = Terms { deadline_ms: Some(deadline_ms), ..Terms::default() };
    let source = strict.sources.first()?.clone();
    match ask(Rc::clone(fleet), fleet.cluster.member().ok()?, source, Arc::new(strict)).await {
        Answer::Invalid(cause) => Some(cause),
        // The owner of the cluster may lack the author's rights, and the quote itself notices a source that is down.
        Answer::Denied(_) | Answer::Unavailable(_) => None,
        Answer::Scanned { .. } | Answer::Holds | Answer::Accepts { .. } => None,
    }
}

/// Returns when the member's heartbeats stop. A scan may take minutes, but nothing should wait that long for a dead node.
pub(crate) async fn silence(fleet: &Fleet, name: &str) {
    loop {
        fleet.runtime.sleep(Duration::from_secs(1)).await;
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
    check(fleet, local, from, request).await.encode()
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
    let mesh = fleet.host.mesh();
    let roster = local.roster();
    let author = roster.by_replica(from).and_then(|member| mesh.member(&member.fingerprint));
    let (Some(author), Some(node)) = (author, mesh.local().map(|member| &member.name)) else {
        return Err(Answer::Unavailable(Cause::new(
            CauseKind::Interrupted,
            "a participant has not yet learned that the author is a member",
        )));
    };
    let order = Order::decode(request, &author.name).map_err(|invalid| {
        let kind =
            if matches!(invalid, Invalid::Format) { CauseKind::NeedsUpgrade } else { CauseKind::Protocol };
        Answer::Invalid(Cause::new(kind, format!("{node}: {invalid}")))
    })?;
    let role = order.role(node).ok_or_else(|| {
        Answer::Invalid(Cause::new(CauseKind::Protocol, format!("{node} is not a participant")))
    })?;
    let access = access(fleet, author, None, &order, role).map_err(|error| {
        audit(fleet, None, &author.name, 403, &format!("refused: {error}"));
        match error {
            AccessError::Forbidden(_) | AccessError::DataSet(_) => Answer::Denied(error.into()),
            AccessError::UnknownOption(_) => {
                Answer::Invalid(Cause::from(error).prefixed(&format!("{node}: ")))
            }
        }
    })?;
    if let Some(trouble) = &fleet.orders.book().journal_error {
        return Err(Answer::Unavailable(Cause::new(trouble.cause, format!("{node}: {}", trouble.message))));
    }
    if !mesh.config.enabled || fleet.host.is_draining() {
        return Err(Answer::Unavailable(Cause::new(
            CauseKind::Postponed,
            format!("{node} is draining or disabled"),
        )));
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
            stamp: Some(scan.stamp),
        }),
        Role::Receiver => {
            if let Some(peer) = first_partner(fleet, &order, &node) {
                fleet.swarms.preconnect(peer);
            }
            check_destination(fleet, &path, &options, release).await
        }
    };
    result.unwrap_or_else(|error: SwarmError| {
        let code = error.code;
        let cause = Cause::from(error).prefixed(&format!("{node}:{}: ", location.path().unwrap_or("pool")));
        match code {
            ErrorCode::Forbidden => Answer::Denied(cause),
            ErrorCode::Again | ErrorCode::Busy | ErrorCode::Timeout => Answer::Unavailable(cause),
            _ => Answer::Invalid(cause),
        }
    })
}

/// The peer name of the source, if the receiver `node` will pull from it as soon as the order is recorded.
fn first_partner(fleet: &Fleet, order: &Order, node: &str) -> Option<String> {
    let [source] = &order.sources[..] else { return None };
    let is_near_source = order.receivers.iter().take(PRECONNECTED_RECEIVERS_MAX).any(|name| name == node);
    // Most sites of a rollback need no data.
    if !is_near_source || order.undone().is_some() {
        return None;
    }
    let mesh = fleet.host.mesh();
    mesh.peer_name(&mesh.member_named(source)?.fingerprint).map(str::to_owned)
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

/// Without a plan, only this many receivers pull from the source.
const PRECONNECTED_RECEIVERS_MAX: usize = 8;
/// Shorter than the HTTP timeout of a submission.
pub(super) const SCAN_TIMEOUT: Duration = Duration::from_secs(9 * 60);
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_their_json_and_their_kind() {
        let answers: [(Answer, &str); 6] = [
            (
                Answer::Scanned { bytes: 1, files: 2, coded_thousandths: 3, stamp: None },
                r#"{"scanned":{"bytes":1,"files":2,"coded_thousandths":3}}"#,
            ),
            (Answer::Holds, r#""holds""#),
            (Answer::Accepts { free_bytes: 4 }, r#"{"accepts":{"free_bytes":4}}"#),
            (Answer::Denied(Cause::new(CauseKind::Forbidden, "no")), r#"{"denied":"no"}"#),
            (
                Answer::Invalid(Cause::new(CauseKind::NeedsUpgrade, format!("oslo: {}", Invalid::Format))),
                r#"{"invalid":"oslo: the record is not an order that this version understands"}"#,
            ),
            (
                Answer::Unavailable(Cause::new(CauseKind::Postponed, "oslo is draining or disabled")),
                r#"{"unavailable":"oslo is draining or disabled"}"#,
            ),
        ];
        for (answer, json) in answers {
            let reply = answer.encode();
            assert_eq!(Reply::decode(&reply).body, json.as_bytes());
            assert_eq!(Answer::decode(&reply), Some(answer));
        }
    }
}
