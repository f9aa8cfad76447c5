//! Finds the entries that an order with `--delete` would remove. The author reads the source's listing page by page,
//! and passes each page to the receivers, which compare the listing with their destinations.
//!
//! A request is a [`Cursor`] in JSON, a newline, the order in JSON, a newline, and the page if it goes to a receiver. An
//! answer is the byte [`SUCCESS`] and the dataplane's result, or the byte [`FAILURE`] and a text.
use std::collections::BTreeMap;
use std::rc::Rc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::LISTING_PAGE_BYTES;
use dwcp_abi::wire::{Change, JobChanges, changed_names};
use dwcp_api::{OrderDeletions, PathText};
use dwcp_cluster::CallError;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Order, Role};
use dwcp_outcome::call::{Reply, encode_reply, encode_request};
use dwcp_outcome::text::clean;
use dwcp_outcome::{Cause, CauseKind, Notes, with_notes};
use serde::{Deserialize, Serialize};

use super::check::{Admitted, SCAN_TIMEOUT, admit, silence};
use super::error::OrderError;
use super::submit::random_key;
use crate::calls::unanswered;
use crate::fleet::Fleet;
use crate::ports::LocalMember;
use crate::swarm::ListingPosition;

/// The name of the service. The caller is the order's author.
pub(crate) const DRY_RUN_SERVICE: &str = "order dry run";

/// The page that a request is about.
#[derive(Serialize, Deserialize)]
struct Cursor {
    /// A random name for the dry run.
    run: String,
    offset: u32,
}

/// What each receiver of a prepared order would delete.
pub(crate) async fn deletions(fleet: &Rc<Fleet>, order: &Order) -> Result<Vec<OrderDeletions>, OrderError> {
    if !order.merge().delete {
        return Ok(Vec::new());
    }
    let Some(source) = order.sources.first() else { return Ok(Vec::new()) };
    let local = fleet.cluster.member()?;
    let mut cursor = Cursor { run: random_key(fleet), offset: 0 };
    // Each receiver's latest answer. A receiver that has failed gets no more pages.
    let mut answers: BTreeMap<String, Result<Vec<u8>, Cause>> =
        order.receivers.iter().map(|name| (name.clone(), Ok(Vec::new()))).collect();
    while answers.values().any(Result::is_ok) {
        let page =
            call(Rc::clone(fleet), Rc::clone(&local), source.clone(), request(&cursor, order, &[])).await;
        let page = match page {
            Ok(page) => page,
            Err(reason) => {
                answers.values_mut().for_each(|answer| *answer = Err(reason.clone()));
                break;
            }
        };
        let mut calls = fleet.runtime.task_set();
        for name in answers.iter().filter(|entry| entry.1.is_ok()).map(|entry| entry.0.clone()) {
            let call =
                call(Rc::clone(fleet), Rc::clone(&local), name.clone(), request(&cursor, order, &page));
            calls.spawn(async move { (name, call.await) });
        }
        answers.extend(calls.join_all().await);
        // The receivers limit the length of a listing, so a source cannot prolong this loop without end.
        if page.len() != LISTING_PAGE_BYTES {
            break;
        }
        cursor.offset = cursor.offset.saturating_add(LISTING_PAGE_BYTES as u32);
    }
    Ok(answers.into_iter().map(|(name, answer)| describe(order, name, answer)).collect())
}

fn request(cursor: &Cursor, order: &Order, page: &[u8]) -> Vec<u8> {
    let cursor = serde_json::to_vec(cursor).unwrap_or_default();
    let order = serde_json::to_vec(order).unwrap_or_default();
    encode_request(&[&cursor[..], &order[..], page].join(&b'\n'))
}

async fn call(
    fleet: Rc<Fleet>,
    local: Rc<LocalMember>,
    name: String,
    request: Vec<u8>,
) -> Result<Vec<u8>, Cause> {
    let replica = local.roster().by_name(&name).map(|member| member.replica);
    let replica =
        replica.ok_or_else(|| Cause::new(CauseKind::NotFound, format!("{name} is not a member")))?;
    let reply = tokio::select! {
        biased;
        reply = local.call_idempotent(replica, DRY_RUN_SERVICE, request, SCAN_TIMEOUT) => reply,
        () = silence(&fleet, &name) => Err(CallError::Unreachable),
    };
    match reply {
        Ok(reply) => decode_result(&reply),
        Err(error) => Err(unanswered(error).prefixed(&format!("{name}: "))),
    }
}

fn describe(order: &Order, member: String, answer: Result<Vec<u8>, Cause>) -> OrderDeletions {
    let changes = answer.as_deref().map_err(Cause::to_string).and_then(|bytes| {
        JobChanges::decode(bytes).map_err(|_| "this version does not understand the answer".to_owned())
    });
    let changes = match changes {
        Ok(changes) => changes,
        Err(reason) => return OrderDeletions { member, notes: vec![reason], ..OrderDeletions::default() },
    };
    let names = changed_names(changes.names).map_while(Result::ok).filter(|it| it.change == Change::Deleted);
    OrderDeletions {
        member,
        count: Some(changes.deleted),
        paths: names.filter_map(|it| PathText::new(it.name).ok()).collect(),
        exceeds_max_delete: order.merge().safeguards.max_delete.is_some_and(|limit| changes.deleted > limit),
        notes: String::from_utf8_lossy(changes.notes).lines().map(|note| clean(note.as_bytes())).collect(),
    }
}

/// Answers the request of the member `from`.
pub(crate) async fn answer_dry_run(
    fleet: &Fleet,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Vec<u8> {
    encode_result(&handle(fleet, local, from, request).await)
}

fn encode_result(result: &Result<Vec<u8>, Cause>) -> Vec<u8> {
    let body = match result {
        Ok(bytes) => [&[SUCCESS], &bytes[..]].concat(),
        Err(cause) => [&[FAILURE], cause.to_string().as_bytes()].concat(),
    };
    encode_reply(body, result.as_ref().err())
}

fn decode_result(bytes: &[u8]) -> Result<Vec<u8>, Cause> {
    let reply = Reply::decode(bytes);
    match reply.body {
        [SUCCESS, result @ ..] => Ok(result.to_vec()),
        body => Err(reply.refusal(&String::from_utf8_lossy(body.get(1..).unwrap_or_default()))),
    }
}

async fn handle(
    fleet: &Fleet,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Result<Vec<u8>, Cause> {
    let malformed = || Cause::new(CauseKind::Protocol, "the request is malformed");
    let fields: Vec<&[u8]> = request.splitn(3, |byte| *byte == b'\n').collect();
    let [cursor, order_json, page] = fields[..] else { return Err(malformed()) };
    let cursor: Cursor = serde_json::from_slice(cursor).map_err(|_| malformed())?;
    let Admitted { order, role, path, options, node, .. } = admit(fleet, local, from, order_json)
        .map_err(|answer| answer.refusal().cloned().unwrap_or_else(malformed))?;
    if order.dataset().is_some() {
        return Err(malformed());
    }
    // The rights were checked for this caller and this order, so no other request may reach the same listing.
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{from:?} {:?} ", cursor.run).as_bytes()).update(order_json);
    let mut position = ListingPosition { listing: [0; 16], offset: cursor.offset };
    hasher.finalize_xof().fill(&mut position.listing);
    let result = match role {
        Role::Source => fleet.swarms.list(&path, &options, &position).await,
        Role::Receiver if path.may_read => {
            // The caller only shows the notes, and reads them as lines of text.
            fleet
                .swarms
                .dry_run(&path, &options, &position, page)
                .await
                .map(|changes| with_notes(&changes, Notes::of_changes(&changes).to_string().as_bytes()))
        }
        Role::Receiver => {
            return Err(Cause::new(
                CauseKind::ExportDenied,
                format!("the export at {node} is write-only; listing needs --access read-write"),
            ));
        }
    };
    result.map_err(|error| Cause::from(error).prefixed(&format!("{node}: ")))
}

const SUCCESS: u8 = 0;
const FAILURE: u8 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_bytes_and_their_kind() {
        let results = [
            (Ok(vec![0xff, 7]), b"\x00\xff\x07"),
            (Err(Cause::new(CauseKind::ExportDenied, "no")), b"\x01no"),
        ];
        for (result, body) in results {
            let reply = encode_result(&result);
            assert_eq!(Reply::decode(&reply).body, body);
            assert_eq!(decode_result(&reply), result);
        }
    }
}
