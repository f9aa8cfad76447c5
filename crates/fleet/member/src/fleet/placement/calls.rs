//! The requests that members send each other about their pools. Every request is checked by the member that answers it.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Order, Role};
use dwcp_orchestration::placement::{COPIES, DATASETS, POOLS, Verification};
use dwcp_outcome::call::{Reply, encode_reply};
use dwcp_outcome::{Cause, CauseKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::access::{no_pool, pool_access};
use super::pool::{admitted, free_bytes, own_pool};
use super::view::view;
use super::{moves, read_back, verify};
use crate::calls::{encode_request, unanswered};
use crate::fleet::Fleet;
use crate::fleet::orders::audit;
use crate::ports::LocalMember;

/// The name of the service. Requests and answers are JSON.
pub(crate) const SERVICE: &str = "placement";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Asks whether the pool would take the copy of this order.
    Admit(Box<Order>),
    /// Opens a copy to the caller, which then reads pieces of it.
    OpenReadBack {
        set: String,
        nonce: u64,
        /// Always true. Without it, a holder of 0.6.0 verifies its whole copy before each read-back.
        #[serde(default)]
        asks_witnesses: bool,
    },
    CloseReadBack {
        nonce: u64,
    },
    /// Replaces the moves that have not begun by these targets, given by the ID of the data set.
    Move(BTreeMap<String, String>),
    Evacuate,
    CancelEvacuation,
    Rescan,
    /// Asks for a `Verification` of the whole copy of each of these data sets, given by ID.
    Verify {
        sets: Vec<String>,
        nonce: u64,
    },
    /// Asks for the wall-clock time, in milliseconds since the Unix epoch.
    Clock,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Answer {
    Number(u64),
    Verifications(Vec<Verification>),
}

/// A request or a result, with the versions of its sender's tables. The recipient waits until it has seen those records.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope<T> {
    versions: [u64; 3],
    body: T,
}

/// Sends a request to a member, and waits briefly until the records that it wrote are visible here. The result is a
/// count whose meaning depends on the request.
///
/// # Errors
/// The member refused or did not answer. The message names the member.
pub(super) async fn call(local: &LocalMember, member: &str, request: Request) -> Result<u64, Cause> {
    call_for(local, member, request).await
}

/// Like [`call`], for a request whose result is a `T`.
pub(super) async fn call_for<T: DeserializeOwned>(
    local: &LocalMember,
    member: &str,
    request: Request,
) -> Result<T, Cause> {
    let replica = local.roster().by_name(member).map(|member| member.replica);
    let replica =
        replica.ok_or_else(|| Cause::new(CauseKind::NotFound, format!("{member} is not a member")))?;
    let timeout = if matches!(request, Request::Rescan) { RESCAN_TIMEOUT } else { TIMEOUT };
    let request = encode_request(&Envelope { versions: versions(&local.records()), body: request });
    let reply = local.call(replica, SERVICE, request, timeout).await;
    let reply = reply.map_err(|error| unanswered(error).prefixed(&format!("{member} did not answer: ")))?;
    let Some(envelope) = decode_result(&reply) else {
        let message = format!("{member} sent an answer that this version does not understand");
        return Err(Cause::new(CauseKind::Protocol, message));
    };
    await_versions(local, envelope.versions).await;
    envelope.body
}

/// Answers the request of the member `from`.
pub(crate) async fn answer(
    fleet: &Rc<Fleet>,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Vec<u8> {
    let result = match serde_json::from_slice::<Envelope<Request>>(request) {
        Ok(envelope) => {
            await_versions(local, envelope.versions).await;
            dispatch(fleet, local, from, envelope.body).await
        }
        Err(_) => {
            Err(Cause::new(CauseKind::NeedsUpgrade, "a member does not understand the request; upgrade it"))
        }
    };
    encode_result(versions(&local.records()), &result)
}

async fn dispatch(
    fleet: &Rc<Fleet>,
    local: &LocalMember,
    from: ReplicaId,
    request: Request,
) -> Result<Answer, Cause> {
    let mesh = fleet.host.mesh();
    let roster = local.roster();
    let (Some(caller), Some(node)) = (roster.by_replica(from), roster.by_replica(local.me)) else {
        return Err(Cause::new(CauseKind::Interrupted, "a member has not yet learned of the caller; retry"));
    };
    let name = &caller.name;
    let node = &node.name;
    // The tasks that keep a pool do not run without the journal.
    if let Some(trouble) = &fleet.orders.book().journal_error {
        return Err(Cause::new(trouble.cause, format!("{node}: {}", trouble.message)));
    }
    if !local.records().is_caught_up() {
        return Err(Cause::new(
            CauseKind::Interrupted,
            format!("{node} is still catching up with the cluster; retry"),
        ));
    }
    let authorize = |action: &str| {
        let is_admitted = admitted(&mesh).contains(name);
        audit(fleet, None, name, if is_admitted { 202 } else { 403 }, &format!("pool: {action}"));
        match own_pool(&mesh) {
            _ if is_admitted => Ok(()),
            None => Err(Cause::new(CauseKind::NoExport, no_pool(node))),
            Some(_) => Err(Cause::new(
                CauseKind::Forbidden,
                format!(
                    "the pool of {node} does not admit {name}; run the command on {node}, or add {name} to the pool's \
                 `--members` there"
                ),
            )),
        }
    };
    let result = match request {
        Request::Admit(order) => return admit(fleet, local, name, &order).await.map(|()| Answer::Number(0)),
        Request::Verify { sets, nonce } => {
            return Ok(Answer::Verifications(verify::serve(fleet, local, name, &sets, nonce).await));
        }
        Request::Clock => Ok(fleet.now().unix_ms),
        Request::OpenReadBack { set, nonce, .. } => {
            read_back::serve(fleet, local, caller, &set, nonce).await.map(|()| 0)
        }
        Request::CloseReadBack { nonce } => {
            read_back::close(fleet, read_back::key(&caller.fingerprint, nonce));
            Ok(0)
        }
        Request::Move(targets) => {
            authorize(&format!("move {} copies", targets.len()))?;
            moves::record_moves(fleet, local, &targets).await.map(|()| 0)
        }
        Request::Evacuate => {
            authorize("evacuate")?;
            moves::start_evacuation(local).await.map(|()| 0)
        }
        Request::CancelEvacuation => {
            authorize("cancel the evacuation")?;
            moves::end_evacuation(local).await.map(|()| 0)
        }
        Request::Rescan => {
            authorize("rescan")?;
            moves::list_again(fleet, local).await
        }
    };
    result.map(Answer::Number).map_err(|cause| cause.prefixed(&format!("{node}: ")))
}

/// Applies the checks of the order, and those that apply only to new copies.
async fn admit(fleet: &Fleet, local: &LocalMember, author: &str, order: &Order) -> Result<(), Cause> {
    let (path, stored) = pool_access(fleet, author, None, order, Role::Receiver)?;
    let mesh = fleet.host.mesh();
    let view = view(fleet, local);
    let node = mesh.local().map_or("", |member| &member.name);
    if !view.is_accepting(node) {
        return Err(Cause::new(
            CauseKind::Postponed,
            format!("{node} takes no new copies at present (`dwcp datasets pools` shows why)"),
        ));
    }
    let free = free_bytes(fleet, &path.export.unwrap_or_default())
        .await
        .map_err(|error| Cause::from(error).prefixed(&format!("{node}: ")))?;
    let room = free.saturating_sub(view.reserved_bytes(node));
    let needed = stored.bytes_max;
    if room < needed {
        return Err(Cause::new(
            CauseKind::NoSpace,
            format!(
                "{node}: the pool's file system has room for {room} bytes, but the data set has {needed}"
            ),
        ));
    }
    Ok(())
}

/// A number that identifies a series of requests. It has 53 bits, so that every JSON client can represent it.
pub(super) fn random_nonce(fleet: &Fleet) -> u64 {
    u64::from_le_bytes(fleet.random()) >> 11
}

fn versions(records: &dwcp_cluster::Records) -> [u64; 3] {
    [DATASETS, COPIES, POOLS].map(|table| records.table_version(table))
}

fn encode_result(versions: [u64; 3], result: &Result<Answer, Cause>) -> Vec<u8> {
    let envelope = Envelope { versions, body: result.as_ref().map_err(Cause::to_string) };
    encode_reply(serde_json::to_vec(&envelope).unwrap_or_default(), result.as_ref().err())
}

fn decode_result<T: DeserializeOwned>(bytes: &[u8]) -> Option<Envelope<Result<T, Cause>>> {
    let reply = Reply::decode(bytes);
    let envelope: Envelope<Result<T, String>> = serde_json::from_slice(reply.body).ok()?;
    let body = envelope.body.map_err(|message| reply.refusal(&message));
    Some(Envelope { versions: envelope.versions, body })
}

async fn await_versions(local: &LocalMember, wanted: [u64; 3]) {
    let has_seen = || versions(&local.records()).iter().zip(wanted).all(|(seen, wanted)| *seen >= wanted);
    // A member that lags for longer proceeds with what it has. No check relies on this wait.
    let _has_seen = local.runtime.timeout(CATCH_UP_TIMEOUT, local.watch_state().until(has_seen)).await;
}

const TIMEOUT: Duration = Duration::from_secs(25);
const RESCAN_TIMEOUT: Duration = Duration::from_secs(120);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    const VERSIONS: [u64; 3] = [1, 2, 3];

    #[test]
    fn requests_and_results_keep_their_json_and_their_kind() {
        let request = encode_request(&Envelope { versions: VERSIONS, body: Request::Rescan });
        assert_eq!(request, br#" {"versions":[1,2,3],"body":"rescan"}"#);
        let refusal = Cause::new(CauseKind::Forbidden, "no");
        for (result, body) in [(Ok(7), r#"{"Ok":7}"#), (Err(refusal), r#"{"Err":"no"}"#)] {
            let reply = encode_result(VERSIONS, &result.clone().map(Answer::Number));
            assert_eq!(
                Reply::decode(&reply).body,
                format!(r#"{{"versions":[1,2,3],"body":{body}}}"#).as_bytes()
            );
            let decoded = decode_result::<u64>(&reply).unwrap();
            assert_eq!((decoded.versions, decoded.body), (VERSIONS, result));
        }
    }
}
