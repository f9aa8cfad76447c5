//! Plans and makes the calls by which sites verify their release, repair it, or run their hooks again.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{ReleaseSite, ReleaseSiteState, RepairAction, RepairRequest};
use dwcp_cluster::CallError;
use dwcp_orchestration::order::{Ledger, OrderId, normalized};
use dwcp_orchestration::release::{Advice, Condition, Operation, Trial, Verdict, lists_names};
use dwcp_outcome::{Cause, CauseKind};

use super::choice::unknown_path;
use super::plan::Plan;
use super::repair_service::{POLL_INTERVAL, RECORD_DELAY_MAX, REPAIR_SERVICE, Request};
use super::site::Checked;
use super::store::{Snapshot, changed_meanwhile};
use super::view::list;
use crate::calls::{decode_result, encode_request};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// Why a site has not done what it was asked to.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it did not answer: {0}")]
    Unanswered(CallError),
    #[error("{0}")]
    Refused(Cause),
}

/// The sites that a request means.
fn meant_sites<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    request: &RepairRequest,
) -> Result<Vec<Verdict<'a>>, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    let selector = request.sites.as_deref().map(|text| orders::parse_selector(&roster, text)).transpose()?;
    let has_names = selector.as_deref().is_some_and(lists_names);
    let selected = selector.map(|selector| orders::selected(&roster, &selector));
    let is_meant = |verdict: &Verdict<'_>| match &selected {
        // A hold protects what an operator examines there, so only a request that names the site changes it.
        _ if verdict.held_at_ms.is_some() && request.action != RepairAction::Verify && !has_names => false,
        Some(selected) => selected.contains(verdict.site),
        None => request.action != RepairAction::Hook || verdict.condition == Condition::HookFailed,
    };
    let Snapshot { catalog, now_ms, .. } = snapshot;
    let groups = catalog.active_at(&normalized(&request.path));
    let meant: Vec<_> = groups.flat_map(|group| catalog.verdicts(group, *now_ms)).filter(is_meant).collect();
    if meant.is_empty() && selected.is_some() {
        return Err(OrderError::Invalid(
            "--sites selects no site of this destination; `dwcp releases --all` lists them".into(),
        ));
    }
    Ok(meant)
}

pub(super) fn plan_repair<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    request: &RepairRequest,
) -> Result<Plan<'a>, OrderError> {
    let path = normalized(&request.path);
    let groups = || snapshot.catalog.active_at(&path);
    let group =
        groups().max_by_key(|group| group.record.last_order).ok_or_else(|| unknown_path(&request.path))?;
    let mut desired = groups().filter_map(|group| group.record.desired());
    if request.order.is_some_and(|seen| !desired.any(|release| release.id == seen)) {
        return Err(changed_meanwhile(&path));
    }
    let meant = meant_sites(fleet, snapshot, request)?;
    let calls = meant.iter().filter_map(|verdict| Some((verdict.site, verdict.checked_order?)));
    let (summary, operations) = match request.action {
        RepairAction::Verify => ("the sites report their local edits", Vec::new()),
        RepairAction::Repair => (
            "the sites that differ get their release again",
            calls.map(|(site, id)| Operation::Repair(site, id)).collect(),
        ),
        RepairAction::Hook => (
            "the sites run their hooks again",
            calls.map(|(site, id)| Operation::RerunHook(site, id)).collect(),
        ),
    };
    let subjects = BTreeSet::from_iter(meant.iter().map(|verdict| verdict.offer.release.id));
    Ok(Plan { subjects: Vec::from_iter(subjects), ..Plan::new(group, summary.to_owned(), operations) })
}

/// Has the sites that a plan would repair read their files. Returns when this node knows their results.
pub(super) async fn verify_planned(fleet: &Rc<Fleet>, plan: &Plan<'_>) -> Result<(), OrderError> {
    let mut requests = calls_of(plan);
    requests.values_mut().for_each(|request| request.action = RepairAction::Verify);
    // A site that does not answer is judged by its last report.
    ask_all(fleet, &fleet.cluster.member()?, &requests).await;
    Ok(())
}

/// Has the sites that have finished an order read the files whose status has changed. Returns when this node knows their results.
pub(super) async fn verify_quickly(fleet: &Rc<Fleet>, local: &Rc<LocalMember>, ledger: &Ledger) {
    let request = Request { is_quick: true, ..Request::new(ledger.id, RepairAction::Verify) };
    let requests = ledger.done_receivers().map(|site| (site.to_owned(), request)).collect();
    // A site that does not answer is judged by its last report.
    ask_all(fleet, local, &requests).await;
}

fn calls_of(plan: &Plan<'_>) -> BTreeMap<String, Request> {
    let call = |operation: &Operation<'_>| match *operation {
        Operation::Repair(site, order) => Some((site.to_owned(), Request::new(order, RepairAction::Repair))),
        Operation::RerunHook(site, order) => Some((site.to_owned(), Request::new(order, RepairAction::Hook))),
        _ => None,
    };
    plan.operations.iter().filter_map(call).collect()
}

/// Makes the calls of a plan, has the other sites that its request means verify their trees, and returns their new states.
pub(super) async fn ask_sites(
    fleet: &Rc<Fleet>,
    snapshot: &Snapshot,
    request: &RepairRequest,
    plan: &Plan<'_>,
) -> Result<Vec<ReleaseSite>, OrderError> {
    let local = fleet.cluster.member()?;
    let path = normalized(&request.path);
    let mut meant = BTreeSet::new();
    let mut requests = calls_of(plan);
    for verdict in meant_sites(fleet, snapshot, request)? {
        meant.insert(verdict.site);
        if let Some(order) = verdict.checked_order {
            requests.entry(verdict.site.to_owned()).or_insert(Request::new(order, RepairAction::Verify));
        }
    }
    let failures = ask_all(fleet, &local, &requests).await;
    orders::details::ask_all(fleet).await;
    let sites = list(fleet)
        .destinations
        .into_iter()
        .filter(|it| it.path == path)
        .flat_map(|destination| destination.sites);
    let with_failure = |site: ReleaseSite| match failures.get(&site.name) {
        None => site,
        Some(failure) => {
            let state = if matches!(failure, Failure::Unanswered(_)) {
                ReleaseSiteState::Absent
            } else {
                ReleaseSiteState::Blocked
            };
            ReleaseSite { state, reason: Some(failure.to_string()), command: None, on_stable: false, ..site }
        }
    };
    Ok(sites.filter(|site| meant.contains(site.name.as_str())).map(with_failure).collect())
}

/// Has the failed sites of a release try again within the same order. Returns whether any has. Only a new order can retry the
/// sites that lack the data of an order that is not in force.
pub(crate) async fn retry(fleet: &Rc<Fleet>, id: OrderId) -> Result<bool, OrderError> {
    let Snapshot { catalog, now_ms, .. } = Snapshot::current(fleet);
    let Some((group, _)) = catalog.release(id) else { return Ok(false) };
    let request = |verdict: Verdict<'_>| {
        let action = match (verdict.condition, verdict.advice?) {
            (_, Advice::RerunHook) => RepairAction::Hook,
            (Condition::Failed | Condition::HookFailed, Advice::Repair) => RepairAction::Repair,
            _ => return None,
        };
        let request = Request::new(id, action);
        (verdict.checked_order == Some(id)).then(|| (verdict.site.to_owned(), request))
    };
    let requests: BTreeMap<_, _> = catalog.verdicts(group, now_ms).into_iter().filter_map(request).collect();
    let failures = ask_all(fleet, &orders::writable_member(fleet).await?, &requests).await;
    if failures.len() < requests.len() {
        return Ok(true);
    }
    match failures.into_iter().next() {
        None => Ok(false),
        Some((name, failure)) => {
            Err(OrderError::Conflict(format!("{name} cannot retry order {id}: {failure}")))
        }
    }
}

/// Asks sites whether they still run the release of an order, and returns those that do, with their running times
/// in milliseconds.
pub(crate) async fn confirm(
    fleet: Rc<Fleet>,
    local: Rc<LocalMember>,
    order: OrderId,
    sites: Vec<String>,
) -> BTreeMap<String, u64> {
    let request = Request { order, action: RepairAction::Verify, is_quick: true, wants_time: true };
    let mut calls = fleet.runtime.task_set();
    for name in sites {
        let call = ask_site(Rc::clone(&fleet), Rc::clone(&local), name.clone(), request);
        calls.spawn(async move {
            let (end, time) = match call.await.ok()? {
                Checked::Running(end, time_ms) => (end, time_ms),
                // Without a running time, only the author's clock measures the pause.
                Checked::Ended(end) => (end, u64::MAX),
                Checked::Reopened | Checked::Unfinished => return None,
            };
            (Trial::of(order, &end) == Trial::Succeeded).then_some((name, time))
        });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// Returns when this node knows the sites' new states.
async fn ask_all(
    fleet: &Rc<Fleet>,
    local: &Rc<LocalMember>,
    requests: &BTreeMap<String, Request>,
) -> BTreeMap<String, Failure> {
    let ledgers = current_ledgers(fleet, requests);
    let progress: BTreeMap<_, _> = ledgers.keys().map(|id| (*id, orders::progress(fleet, *id))).collect();
    let mut calls = fleet.runtime.task_set();
    for (name, request) in requests {
        // A site whose part has not ended is on its way already, unless it reports an obstacle.
        let has_obstacle = progress
            .get(&request.order)
            .and_then(|all| all.get(name))
            .is_some_and(|it| it.route_error.is_some());
        if (has_obstacle && request.action == RepairAction::Repair)
            || ledgers.get(&request.order).is_some_and(|ledger| ledger.ends.contains_key(name))
        {
            let call = ask_site(Rc::clone(fleet), Rc::clone(local), name.clone(), *request);
            let name = name.clone();
            calls.spawn(async move { (name, call.await) });
        }
    }
    let answers = calls.join_all().await;
    for (name, _) in answers.iter().filter(|(_, answer)| matches!(answer, Ok(Checked::Reopened))) {
        let id = requests[name].order;
        if let Some(end) = ledgers.get(&id).and_then(|ledger| ledger.ends.get(name)) {
            fleet.orders.book_mut().void_end(id, name, end.at_ms);
        }
    }
    let deadline = fleet.now().instant + RECORD_DELAY_MAX;
    while fleet.now().instant < deadline {
        let now = current_ledgers(fleet, requests);
        let is_known = answers.iter().all(|(name, answer)| {
            let [before, after] =
                [&ledgers, &now].map(|ledgers| ledgers.get(&requests[name].order)?.ends.get(name));
            match answer {
                Ok(Checked::Ended(end) | Checked::Running(end, _)) => after == Some(end),
                Ok(Checked::Reopened) => after.map(|end| end.at_ms) != before.map(|end| end.at_ms),
                Ok(Checked::Unfinished) | Err(_) => true,
            }
        });
        if is_known {
            break;
        }
        fleet.runtime.sleep(POLL_INTERVAL).await;
    }
    answers.into_iter().filter_map(|(name, answer)| Some((name, answer.err()?))).collect()
}

fn current_ledgers(fleet: &Fleet, requests: &BTreeMap<String, Request>) -> BTreeMap<OrderId, Ledger> {
    let ledgers = fleet.orders.ledgers();
    let asked = ledgers.values().filter(|ledger| requests.values().any(|request| request.order == ledger.id));
    asked.map(|ledger| (ledger.id, orders::with_unrecorded_ends(fleet, ledger))).collect()
}

async fn ask_site(
    fleet: Rc<Fleet>,
    local: Rc<LocalMember>,
    name: String,
    request: Request,
) -> Result<Checked, Failure> {
    let replica = local.roster().by_name(&name).ok_or(Failure::Unanswered(CallError::UnknownMember))?.replica;
    let reply = tokio::select! {
        biased;
        reply = local.call(replica, REPAIR_SERVICE, encode_request(&request), CALL_TIMEOUT) => reply,
        () = orders::silence(&fleet, &name) => Err(CallError::Unreachable),
    };
    match reply.map(|reply| decode_result(&reply)) {
        Ok(Some(result)) => result.map_err(Failure::Refused),
        Ok(None) => Err(Failure::Refused(Cause::new(
            CauseKind::Protocol,
            "this version does not understand its answer",
        ))),
        Err(error) => Err(Failure::Unanswered(error)),
    }
}

/// Shorter than the HTTP timeout of the request.
const CALL_TIMEOUT: Duration = Duration::from_secs(9 * 60);
