//! The requests that members send each other about their pools. Every request is checked by the member that answers it.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::LocalMember;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Order, Role};
use dwcp_orchestration::placement::{COPIES, DATASETS, POOLS, Verification};
use dwcp_outcome::released;
use ring::rand::{SystemRandom, generate};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::access::{no_pool, pool_access};
use super::pool::{admitted, free_bytes, own_pool};
use super::view::view;
use super::{moves, read_back, verify};
use crate::fleet::Fleet;
use crate::fleet::orders::audit;
use crate::util::clean;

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
        /// Whether the caller asks its witnesses to verify their copies. Release 0.2.0 does not send this field.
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
enum Reply {
    Number(u64),
    Verifications(Vec<Verification>),
}

/// A request, with the versions of the caller's tables. The callee waits until it has seen the same records.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope<T> {
    versions: [u64; 3],
    body: T,
}

/// Sends a request to a member, and waits briefly until the records that it wrote are visible here. The result is a
/// count whose meaning depends on the request.
///
/// # Errors
/// The member refused or did not answer. The text names the member.
pub(super) async fn call(local: &LocalMember, member: &str, request: Request) -> Result<u64, String> {
    call_for(local, member, request).await
}

/// Like [`call`], for a request whose result is a `T`.
pub(super) async fn call_for<T: DeserializeOwned>(
    local: &LocalMember,
    member: &str,
    request: Request,
) -> Result<T, String> {
    let replica = local.roster().by_name(member).map(|member| member.replica);
    let replica = replica.ok_or_else(|| format!("{member} is not a member"))?;
    let timeout = if matches!(request, Request::Rescan) { RESCAN_TIMEOUT } else { TIMEOUT };
    let reply = local.call(replica, SERVICE, seal(local, request), timeout).await;
    let reply = reply.map_err(|error| format!("{member} did not answer: {error}"))?;
    let result: Option<Result<T, String>> = open(local, &reply).await;
    let result =
        result.ok_or_else(|| format!("{member} sent an answer that this version does not understand"))?;
    result.map_err(|reason| clean(reason.as_bytes()))
}

/// Answers the request of the member `from`.
pub(crate) async fn answer(
    fleet: &Arc<Fleet>,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Vec<u8> {
    let result = match open(local, request).await {
        Some(request) => dispatch(fleet, local, from, request).await,
        None => Err(released::REQUEST_NOT_UNDERSTOOD.to_owned()),
    };
    seal(local, result)
}

async fn dispatch(
    fleet: &Arc<Fleet>,
    local: &LocalMember,
    from: ReplicaId,
    request: Request,
) -> Result<Reply, String> {
    let (mesh, roster) = (fleet.node.mesh(), local.roster());
    let (Some(caller), Some(node)) = (roster.by_replica(from), roster.by_replica(local.me)) else {
        return Err("a member has not yet learned of the caller; retry".into());
    };
    let (name, node) = (&caller.name, &node.name);
    if !local.records().is_caught_up() {
        return Err(format!("{node} is still catching up with the cluster; retry"));
    }
    let authorize = |action: &str| {
        let is_admitted = admitted(&mesh).contains(name);
        audit(fleet, None, name, if is_admitted { 202 } else { 403 }, &format!("pool: {action}"));
        match own_pool(&mesh) {
            _ if is_admitted => Ok(()),
            None => Err(no_pool(node)),
            Some(_) => Err(format!(
                "the pool of {node} does not admit {name}; run the command on {node}, or add {name} to the pool's \
                 `--members` there"
            )),
        }
    };
    let result = match request {
        Request::Admit(order) => return admit(fleet, local, name, &order).await.map(|()| Reply::Number(0)),
        Request::Verify { sets, nonce } => {
            return Ok(Reply::Verifications(verify::serve(fleet, local, name, &sets, nonce).await));
        }
        Request::Clock => Ok(fleet.node.now().unix_ms),
        Request::OpenReadBack { set, nonce, asks_witnesses } => {
            let opened = async {
                if !asks_witnesses {
                    verify::verify_for_outdated_holder(fleet, local, name, &set).await?;
                }
                read_back::serve(fleet, local, caller, &set, nonce).await
            };
            opened.await.map(|()| 0)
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
    result.map(Reply::Number).map_err(|reason| format!("{node}: {reason}"))
}

/// Applies the checks of the order, and those that apply only to new copies.
async fn admit(fleet: &Fleet, local: &LocalMember, author: &str, order: &Order) -> Result<(), String> {
    let (path, stored) = pool_access(fleet, author, None, order, Role::Receiver)?;
    let (mesh, view) = (fleet.node.mesh(), view(fleet, local));
    let node = mesh.local().map_or("", |member| &member.name);
    if !view.is_accepting(node) {
        return Err(format!("{node} takes no new copies at present (`dwcp datasets pools` shows why)"));
    }
    let free = free_bytes(fleet, &path.export.unwrap_or_default())
        .await
        .map_err(|error| format!("{node}: {error}"))?;
    let (room, needed) = (free.saturating_sub(view.reserved_bytes(node)), stored.bytes_max);
    if room < needed {
        return Err(format!(
            "{node}: the pool's file system has room for {room} bytes, but the data set has {needed}"
        ));
    }
    Ok(())
}

/// A number that identifies a series of requests. It has 53 bits, so that every JSON client can represent it.
pub(super) fn random_nonce() -> u64 {
    let random = generate(&SystemRandom::new()).expect("getrandom(2) does not fail");
    u64::from_le_bytes(random.expose()) >> 11
}

fn versions(records: &dwcp_cluster::Records) -> [u64; 3] {
    [DATASETS, COPIES, POOLS].map(|table| records.table_version(table))
}

fn seal(local: &LocalMember, body: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&Envelope { versions: versions(&local.records()), body }).unwrap_or_default()
}

async fn open<T: DeserializeOwned>(local: &LocalMember, bytes: &[u8]) -> Option<T> {
    let Envelope { versions: wanted, body } = serde_json::from_slice(bytes).ok()?;
    let mut records = local.watch_records();
    let has_seen = |records: &Arc<_>| versions(records).iter().zip(wanted).all(|pair| *pair.0 >= pair.1);
    // A member that lags for longer proceeds with what it has. No check relies on this wait.
    drop(tokio::time::timeout(CATCH_UP_TIMEOUT, records.wait_for(has_seen)).await);
    Some(body)
}

const TIMEOUT: Duration = Duration::from_secs(25);
const RESCAN_TIMEOUT: Duration = Duration::from_secs(120);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
