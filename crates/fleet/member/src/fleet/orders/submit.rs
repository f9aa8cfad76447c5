//! Submits an order with this node as its author: asks the participants, then writes the record.
use std::rc::Rc;
use std::sync::Arc;

use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite, WriteError};
use dwcp_orchestration::order::{
    Invalid, Kind, Location, ORDERS, Order, OrderId, RUNNING_PER_AUTHOR_MAX, Role, Terms,
};

use super::check::{Answer, ask};
use super::error::OrderError;
use super::options::{check_deadline, part_options};
use super::records::{refresh, writable_member};
use super::routes::check_routes;
use super::support::check_understood;
use super::{repetition, standing};
use crate::fleet::Fleet;
use crate::fleet::deadlines::{self, Admission};
use crate::ports::LocalMember;

/// An order whose participants have been asked.
pub(crate) struct Prepared {
    pub(crate) order: Order,
    /// What would make receivers wait.
    pub(crate) warnings: Vec<String>,
    /// The stamp of the source's scan.
    pub(crate) stamp: Option<u64>,
}

/// A recorded order.
#[derive(Debug, Clone, Copy)]
pub struct Submitted {
    /// Its ID.
    pub id: OrderId,
    /// Whether an earlier submission has created it: one with the same key, or that of an equal order in force.
    pub is_replay: bool,
}

/// Records an order that is not atomic, unless it only repeats a standing order. `key` is an idempotency key. When this
/// returns, the book has the order's ledger.
pub(crate) async fn submit(
    fleet: &Rc<Fleet>,
    order: Order,
    key: Option<&str>,
) -> Result<Submitted, OrderError> {
    if let Some(submitted) = begin_submission(fleet, &order, key).await? {
        return Ok(submitted);
    }
    let Prepared { order, stamp, .. } = prepare(fleet, order).await?;
    let order = standing::with_stamp(fleet, order).await?;
    if let Some(id) = repetition::repeated(fleet, &order, stamp) {
        return Ok(Submitted { id, is_replay: true });
    }
    let submitted = record(fleet, key, &order, |_, _| Ok(())).await?;
    repetition::remember_stamp(fleet, submitted, &order, stamp).await;
    Ok(submitted)
}

/// Checks that this node can submit an order now. Returns the order that an earlier request with this key has created.
pub(crate) async fn begin_submission(
    fleet: &Fleet,
    order: &Order,
    key: Option<&str>,
) -> Result<Option<Submitted>, OrderError> {
    writable_member(fleet).await?;
    if let Some(key) = key
        && let Some(submitted) = replayed(fleet, key, order)?
    {
        return Ok(Some(submitted));
    }
    check_limit(fleet).map(|()| None)
}

/// Records an order that is already prepared. `accompany` adds what must change in the same write, or refuses the order.
/// It runs again if a concurrent write invalidates a condition.
pub(crate) async fn record(
    fleet: &Rc<Fleet>,
    key: Option<&str>,
    order: &Order,
    accompany: impl Fn(&LocalMember, &mut RecordWrite) -> Result<(), OrderError>,
) -> Result<Submitted, OrderError> {
    let local = &fleet.cluster.member()?;
    let key = &key.map_or_else(|| random_key(fleet), str::to_owned);
    let mut attempts = 1;
    loop {
        let Admission { quoted, mut write } = deadlines::admit(fleet, order).await?;
        standing::cancel_replaced(fleet, local, order, &mut write).await?;
        accompany(local, &mut write)?;
        let quoted = Order { terms: Terms { quote: quoted, ..order.terms }, ..order.as_recorded() };
        // Other submissions may have taken the last slots during the scan.
        check_limit(fleet)?;
        let was_in_doubt = mark_in_doubt(fleet, key).await?;
        let result = commit(local, key, &quoted, write).await;
        if !was_in_doubt && !matches!(result, Ok(_) | Err(WriteError::InDoubt(_))) {
            fleet.orders.book_mut().own.in_doubt.remove(key);
        }
        refresh(fleet, local);
        deadlines::update_outlooks(fleet);
        match result {
            Ok(id) if fleet.orders.ledger(id).is_some() => return Ok(Submitted { id, is_replay: false }),
            // A concurrent submission took the last free slot. The record becomes valid if another order ends before
            // this node has deleted it.
            Ok(id) => {
                let reason = Invalid::TooManyOrders;
                return Err(OrderError::InDoubt(format!("order {id} is recorded but may not run: {reason}")));
            }
            Err(WriteError::Conflict) => {
                if let Some(submitted) = replayed(fleet, key, order)? {
                    return Ok(submitted);
                }
                if attempts == ATTEMPTS_MAX {
                    return Err(WriteError::Conflict.into());
                }
            }
            Err(error) => return Err(error.into()),
        }
        attempts += 1;
    }
}

/// Stores a client's key before its order is written, so that a repeated request is not refused while that write may
/// still be applied. Returns whether the key was in doubt already.
async fn mark_in_doubt(fleet: &Fleet, key: &str) -> Result<bool, OrderError> {
    if key.starts_with(RANDOM_KEY_PREFIX) {
        return Ok(false);
    }
    let was_in_doubt = fleet.orders.book_mut().own.mark_in_doubt(key, fleet.now().unix_ms);
    if let Err(error) = fleet.orders.save().await {
        // This request writes no order, so only an earlier one can leave the key in doubt.
        if !was_in_doubt {
            fleet.orders.book_mut().own.in_doubt.remove(key);
        }
        return Err(OrderError::Unavailable(format!("the order is refused: {error}")));
    }
    Ok(was_in_doubt)
}

/// Replaces the refusal of a request if an earlier request with the same key may still create the order.
pub(crate) fn unless_in_doubt(fleet: &Fleet, key: Option<&str>, error: OrderError) -> OrderError {
    let is_in_doubt = key.is_some_and(|key| fleet.orders.book().own.is_in_doubt(key, fleet.now().unix_ms));
    if !is_in_doubt || matches!(error, OrderError::InDoubt(_)) {
        return error;
    }
    OrderError::InDoubt(format!(
        "an earlier request with this idempotency key may still create the order. This one was refused: {error}"
    ))
}

async fn commit(
    local: &LocalMember,
    key: &str,
    order: &Order,
    mut write: RecordWrite,
) -> Result<OrderId, WriteError> {
    let id = RecordId::new(ORDERS, local.fingerprint(), key);
    write.conditions.push(Condition::Record { id: id.clone(), version: 0 });
    write.puts.push(RecordPut { id, value: serde_json::to_vec(order).unwrap_or_default() });
    let records = local.write_records(write).await?;
    records.get(ORDERS, &local.fingerprint(), key).map(|record| record.serial).ok_or(WriteError::Conflict)
}

/// The order that this node has already submitted with `key`, if any.
pub(crate) fn replayed(fleet: &Fleet, key: &str, order: &Order) -> Result<Option<Submitted>, OrderError> {
    let name = fleet.orders.book().name.clone();
    let ledgers = fleet.orders.all();
    match ledgers.values().rfind(|ledger| ledger.author == name && ledger.key == key) {
        None => Ok(None),
        Some(first) if first.order.is_same_request(order) => {
            Ok(Some(Submitted { id: first.id, is_replay: true }))
        }
        Some(first) => Err(OrderError::Conflict(format!(
            "this idempotency key was used for order {}, which has other paths or receivers: use a new key",
            first.id
        ))),
    }
}

fn check_limit(fleet: &Fleet) -> Result<(), OrderError> {
    let book = fleet.orders.book();
    let running = book.ledgers.values().filter(|it| it.author == book.name && it.is_open());
    if running.count() >= RUNNING_PER_AUTHOR_MAX {
        return Err(OrderError::Unavailable(format!("the order is refused: {}", Invalid::TooManyOrders)));
    }
    Ok(())
}

/// A key that no client can choose, because of its first character.
pub(super) fn random_key(fleet: &Fleet) -> String {
    format!("{RANDOM_KEY_PREFIX}{:032x}", u128::from_le_bytes(fleet.random()))
}

/// Validates an order, asks all participants for rights and disk space, and fills in its size and time.
pub(crate) async fn prepare(fleet: &Rc<Fleet>, order: Order) -> Result<Prepared, OrderError> {
    let local = fleet.cluster.member()?;
    let roster = local.roster();
    order.check(roster.by_replica(local.me).map_or("", |member| &member.name))?;
    part_options(&order, Role::Receiver).map_err(OrderError::Invalid)?;
    check_deadline(&order, &order.terms)?;
    check_routes(fleet, &order).await?;
    let shared = Arc::new(order.as_recorded());
    if serde_json::to_vec(&*shared).is_ok_and(|record| record.len() > RECORD_BYTES_MAX) {
        return Err(OrderError::Invalid(format!(
            "the names of the receivers and the options exceed {RECORD_BYTES_MAX} bytes; add --keep, which records the selector instead"
        )));
    }
    let mut upgrades = fleet.gossip.needed_upgrades();
    let mut calls = fleet.runtime.task_set();
    for (index, name) in shared.participants().enumerate() {
        let is_source = index < shared.sources.len();
        if is_source && shared.undone().is_some() {
            // A rollback or a revert works while the source is down.
            calls.spawn(async move { (index, Answer::Holds) });
        } else if !is_source && let Some(cause) = upgrades.remove(name) {
            // The receiver would accept the order, but it can get no data, like one that is down.
            calls.spawn(async move { (index, Answer::Unavailable(cause)) });
        } else {
            let call = ask(Rc::clone(fleet), Rc::clone(&local), name.to_owned(), Arc::clone(&shared));
            calls.spawn(async move { (index, call.await) });
        }
    }
    let mut answers = calls.join_all().await;
    answers.sort_by_key(|answer| answer.0);
    let answers: Vec<Answer> = answers.into_iter().map(|answer| answer.1).collect();
    check_understood(&shared, &answers)?;
    let order = evaluate(Order { created_ms: fleet.now().unix_ms, ..order }, &answers)?;
    let warnings = warnings(&order, &answers[order.sources.len()..]);
    let stamp = if let Some(Answer::Scanned { stamp, .. }) = answers.first() { *stamp } else { None };
    Ok(Prepared { order, warnings, stamp })
}

/// A lack of space is only a warning, because a receiver may already have most of the files.
fn warnings(order: &Order, answers: &[Answer]) -> Vec<String> {
    let warning = |(name, answer): (&String, &Answer)| match answer {
        Answer::Accepts { free_bytes } if *free_bytes < order.bytes => Some(format!(
            "{name} has only {free_bytes} bytes of free space for an order of {} bytes; unless it has most of the \
             files already, it would wait for space",
            order.bytes
        )),
        Answer::Denied(reason) | Answer::Invalid(reason) => {
            Some(format!("{reason}; the release would go ahead without {name}"))
        }
        Answer::Unavailable(reason) if order.selector().is_some() => {
            Some(format!("{reason}; the order would wait for {name}"))
        }
        Answer::Unavailable(reason) => Some(format!("{reason}; the order would wait for {name} for a day")),
        _ => None,
    };
    order.receivers.iter().zip(answers).filter_map(warning).collect()
}

/// Accepts or refuses an order, given the answers of its sources and then its receivers.
fn evaluate(mut order: Order, answers: &[Answer]) -> Result<Order, OrderError> {
    let (sources, receivers) = answers.split_at(order.sources.len());
    // A misconfigured site must not keep a release from the others. If no site accepts it, the command is probably wrong.
    let is_accepted = receivers.iter().any(|answer| matches!(answer, Answer::Accepts { .. }));
    let needs_all = !order.is_atomic() || order.ready_percent() == 100 || order.terms.deadline_ms.is_some();
    let answers = if is_accepted && !needs_all { sources } else { answers };
    let denied: Vec<String> = answers
        .iter()
        .filter_map(
            |answer| if let Answer::Denied(reason) = answer { Some(reason.to_string()) } else { None },
        )
        .collect();
    if !denied.is_empty() {
        return Err(OrderError::Denied(denied));
    }
    if let Some(Answer::Invalid(reason)) = answers.iter().find(|answer| matches!(answer, Answer::Invalid(_)))
    {
        return Err(OrderError::Invalid(reason.to_string()));
    }
    let is_ready = |answer: &&Answer| !matches!(answer, Answer::Unavailable(_));
    match sources.iter().find(is_ready).or(sources.first()) {
        // The receivers would refuse it too, but by then it would have replaced the release in force.
        Some(Answer::Scanned { files: 0, .. })
            if matches!(order.kind, Kind::Release(_)) && order.watched().is_none() =>
        {
            return Err(OrderError::Invalid(
                "the source has no files; check that it is mounted, and that the filters select a file"
                    .into(),
            ));
        }
        Some(&Answer::Scanned { bytes, files, coded_thousandths, .. }) => {
            (order.bytes, order.entries, order.coded_thousandths) = (bytes, files, coded_thousandths);
        }
        Some(Answer::Holds) => {}
        Some(Answer::Unavailable(reason)) => return Err(OrderError::Unavailable(reason.to_string())),
        Some(_) | None => {
            return Err(OrderError::Invalid("the source did not report the size of the data".into()));
        }
    }
    // An ordinary order waits for a receiver that is down or full. A new copy in a pool can go elsewhere instead, and a
    // deadline cannot be promised without the space.
    let is_placed = order.into == Location::Pool;
    let needs_space = is_placed || order.terms.needs_promise();
    let mut full = Vec::new();
    for (name, answer) in order.receivers.iter().zip(receivers) {
        match answer {
            Answer::Unavailable(reason) if is_placed => {
                return Err(OrderError::Unavailable(reason.to_string()));
            }
            Answer::Unavailable(reason) if needs_space => {
                return Err(OrderError::Deadline(
                    format!(
                        "the deadline cannot be promised: {reason}. Add --best-effort to run it without a promise"
                    ),
                    None,
                ));
            }
            Answer::Accepts { free_bytes } if needs_space && *free_bytes < order.bytes => full.push(format!(
                "{name}: the order needs {} bytes, but only {free_bytes} are free; free some space{}",
                order.bytes,
                if is_placed { "" } else { ", or add --best-effort" }
            )),
            _ => {}
        }
    }
    if full.is_empty() { Ok(order) } else { Err(OrderError::NoSpace(full)) }
}

pub(super) const RANDOM_KEY_PREFIX: char = '~';
/// The cluster's limit, less some space for the quote.
const RECORD_BYTES_MAX: usize = 63 << 10;
const ATTEMPTS_MAX: u32 = 5;

#[cfg(test)]
mod tests {
    use dwcp_outcome::{Cause, CauseKind};

    use super::*;

    fn order(terms: Terms) -> Order {
        Order {
            kind: Kind::Copy(Default::default()),
            sources: vec!["paris".into()],
            from: Location::Export("builds/a".into()),
            receivers: vec!["lima".into(), "oslo".into()],
            into: Location::Export("data/".into()),
            options: Default::default(),
            bytes: 0,
            entries: 0,
            coded_thousandths: 1000,
            created_ms: 0,
            terms,
        }
    }

    const SCANNED: Answer = Answer::Scanned { bytes: 100, files: 2, coded_thousandths: 500, stamp: None };
    const FULL: Answer = Answer::Accepts { free_bytes: 99 };

    fn down() -> Answer {
        Answer::Unavailable(Cause::new(CauseKind::Unreachable, "down"))
    }

    #[test]
    fn an_order_is_refused_only_if_a_participant_says_that_it_does_not_understand_it() {
        let order = order(Terms::default());
        let puzzled = Answer::Invalid(Cause::new(CauseKind::NeedsUpgrade, "unknown option"));
        let error = check_understood(&order, &[SCANNED, puzzled, down()]).unwrap_err().to_string();
        assert!(error.ends_with("upgrade lima"), "{error}");
        assert!(check_understood(&order, &[SCANNED, FULL, down()]).is_ok());
    }

    #[test]
    fn an_order_waits_for_receivers_but_not_for_its_source() {
        assert_eq!(evaluate(order(Terms::default()), &[SCANNED, FULL, down()]).unwrap().bytes, 100);
        let result = evaluate(order(Terms::default()), &[down(), FULL, FULL]);
        assert!(matches!(result, Err(OrderError::Unavailable(_))));
    }

    #[test]
    fn a_dry_run_warns_of_receivers_that_would_wait() {
        let order = Order { bytes: 100, ..order(Terms::default()) };
        let [full, absent] = &warnings(&order, &[FULL, down()])[..] else { panic!("not two warnings") };
        assert!(full.starts_with("lima has only 99 bytes") && absent.contains("wait for oslo"));
        assert!(warnings(&order, &[Answer::Accepts { free_bytes: 100 }]).is_empty());
    }

    #[test]
    fn a_promise_or_a_pool_needs_the_space_at_submission() {
        let promise = Terms { deadline_ms: Some(1), ..Terms::default() };
        let answers = [SCANNED, FULL, Answer::Accepts { free_bytes: 100 }];
        for order in [order(promise), Order { into: Location::Pool, ..order(Terms::default()) }] {
            let Err(OrderError::NoSpace(full)) = evaluate(order, &answers) else { panic!("accepted") };
            assert!(full.len() == 1 && full[0].starts_with("lima: "), "{full:?}");
        }
        assert!(evaluate(order(Terms { best_effort: true, ..promise }), &answers).is_ok());
    }
}
