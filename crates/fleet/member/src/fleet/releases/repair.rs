//! The call by which an operator has sites verify their release, repair it, or run their hooks again.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{ReleaseSite, ReleaseSiteState, RepairAction, RepairRequest};
use dwcp_cluster::CallError;
use dwcp_config::MemberSelector;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{Ledger, OrderId, Role, normalized};
use dwcp_orchestration::release::{Advice, Condition, Trial, Trigger, Verdict};
use dwcp_outcome::{Cause, CauseKind};
use serde::{Deserialize, Serialize};

use super::choice::unknown_path;
use super::site::{Checked, SiteRelease, restart_if_stuck};
use super::store::{Snapshot, changed_meanwhile};
use super::view::list;
use crate::calls::{decode_result, encode_request, encode_result};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// The name of the service. A request is a [`Request`], and its result is a [`Checked`].
pub(crate) const REPAIR_SERVICE: &str = "release repair";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Request {
    order: OrderId,
    action: RepairAction,
    /// The site reads only the files whose status has changed.
    #[serde(default)]
    is_quick: bool,
    /// The site answers with its running time.
    #[serde(default)]
    wants_time: bool,
}

/// Why a site has not done what it was asked to.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("it did not answer: {0}")]
    Unanswered(CallError),
    #[error("{0}")]
    Refused(Cause),
}

/// Asks the sites of a destination, and returns their new states.
pub async fn repair(fleet: &Rc<Fleet>, request: &RepairRequest) -> Result<Vec<ReleaseSite>, OrderError> {
    let local = orders::writable_member(fleet).await?;
    let selector =
        request.sites.as_deref().map(|text| orders::parse_selector(&local.roster(), text)).transpose()?;
    let has_names =
        selector.as_ref().is_some_and(|selector| matches!(selector.parse(), Ok(MemberSelector::Names(_))));
    let selected = selector.map(|selector| orders::selected(&local.roster(), &selector));
    let is_meant = |verdict: &Verdict<'_>| match &selected {
        // A hold protects what an operator examines there, so only a request that names the site changes it.
        _ if verdict.held_at_ms.is_some() && request.action != RepairAction::Verify && !has_names => false,
        Some(selected) => selected.contains(verdict.site),
        None => request.action != RepairAction::Hook || verdict.condition == Condition::HookFailed,
    };
    let Snapshot { catalog, now_ms, .. } = Snapshot::current(fleet);
    let path = normalized(&request.path);
    catalog.active_at(&path).next().ok_or_else(|| unknown_path(&request.path))?;
    let mut desired = catalog.active_at(&path).filter_map(|group| group.record.desired());
    if request.order.is_some_and(|seen| !desired.any(|release| release.id == seen)) {
        return Err(changed_meanwhile(&path));
    }
    let verdicts = catalog.active_at(&path).flat_map(|group| catalog.verdicts(group, now_ms));
    let mut meant = BTreeSet::new();
    let mut requests = BTreeMap::new();
    for verdict in verdicts.filter(is_meant) {
        meant.insert(verdict.site);
        let call = verdict.checked_order.map(|order| Request {
            order,
            action: request.action,
            is_quick: false,
            wants_time: false,
        });
        requests.extend(call.map(|call| (verdict.site.to_owned(), call)));
    }
    if meant.is_empty() && selected.is_some() {
        return Err(OrderError::Invalid(
            "--sites selects no site of this destination; `dwcp releases --all` lists them".into(),
        ));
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
        let request = Request { order: id, action, is_quick: false, wants_time: false };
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
        let call = ask(Rc::clone(&fleet), Rc::clone(&local), name.clone(), request);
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
            let call = ask(Rc::clone(fleet), Rc::clone(local), name.clone(), *request);
            let name = name.clone();
            calls.spawn(async move { (name, call.await) });
        }
    }
    let answers = calls.join_all().await;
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

async fn ask(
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

/// Answers the request of the member `from`.
pub(crate) async fn answer_repair(
    fleet: &Rc<Fleet>,
    local: &LocalMember,
    from: ReplicaId,
    request: &[u8],
) -> Vec<u8> {
    let answer = match admit(fleet, local, from, request) {
        // A hook must run to its end even if the caller goes away.
        Ok(request) => fleet.runtime.shield(perform(Rc::clone(fleet), request)).await,
        Err(refusal) => Err(refusal),
    };
    encode_result(&answer)
}

/// The caller needs the right with which it could send the release itself.
fn admit(fleet: &Fleet, local: &LocalMember, from: ReplicaId, request: &[u8]) -> Result<Request, Cause> {
    let request: Request = serde_json::from_slice(request)
        .map_err(|_| Cause::new(CauseKind::NeedsUpgrade, "it does not understand the request; upgrade it"))?;
    let mesh = fleet.host.mesh();
    let caller = local.roster().by_replica(from).and_then(|member| mesh.member(&member.fingerprint));
    let (Some(caller), Some(ledger)) = (caller, fleet.orders.ledger(request.order)) else {
        return Err(Cause::new(CauseKind::Interrupted, "it is still catching up with the cluster; retry"));
    };
    orders::access(fleet, caller, Some(ledger.id), &ledger.order, Role::Receiver)?;
    if let Some(trouble) = fleet.orders.book().journal_error.clone() {
        return Err(Cause::new(trouble.cause, trouble.message));
    }
    orders::audit(
        fleet,
        Some(ledger.id),
        &caller.name,
        202,
        &format!("requested: {:?}", request.action).to_lowercase(),
    );
    Ok(request)
}

async fn perform(fleet: Rc<Fleet>, request: Request) -> Result<Checked, Cause> {
    let id = request.order;
    let trigger = match request.action {
        RepairAction::Hook => return await_settled(&fleet, id).await?.rerun_hook(&fleet).await,
        RepairAction::Verify => Trigger::Check,
        RepairAction::Repair => Trigger::Repair,
    };
    if trigger == Trigger::Repair
        && let Some(checked) = restart_if_stuck(&fleet, id)
    {
        return Ok(checked);
    }
    let release = await_settled(&fleet, id).await?;
    let needs_hook = trigger == Trigger::Repair && release.needs_hook(&fleet);
    let time_ms = release.running_time(&fleet).as_millis() as u64;
    match release.check(&fleet, trigger, !request.is_quick).await {
        Ok(Checked::Ended(end)) if request.wants_time => Ok(Checked::Running(end, time_ms)),
        Ok(Checked::Ended(_)) if needs_hook => await_settled(&fleet, id).await?.rerun_hook(&fleet).await,
        // A periodic check has found the same difference.
        Err(_) if fleet.orders.book().reopened.contains_key(&id) => Ok(Checked::Reopened),
        result => result,
    }
}

/// The caller may have learned of this node's end by gossip, before it was recorded.
async fn await_settled(fleet: &Fleet, id: OrderId) -> Result<SiteRelease, Cause> {
    let deadline = fleet.now().instant + RECORD_DELAY_MAX;
    loop {
        match SiteRelease::settled(fleet, id) {
            Err(_) if fleet.now().instant < deadline => fleet.runtime.sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Shorter than the HTTP timeout of the request.
const CALL_TIMEOUT: Duration = Duration::from_secs(9 * 60);
const RECORD_DELAY_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
