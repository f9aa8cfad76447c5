//! A site's answer to the call by which an operator has it verify its release, repair it, or run its hook again.
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::RepairAction;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{OrderId, Role};
use dwcp_orchestration::release::Trigger;
use dwcp_outcome::{Cause, CauseKind};
use serde::{Deserialize, Serialize};

use super::site::{Checked, SiteRelease, restart_if_stuck};
use crate::calls::encode_result;
use crate::fleet::{Fleet, orders};
use crate::ports::LocalMember;

/// The name of the service. A request is a [`Request`], and its result is a [`Checked`].
pub(crate) const REPAIR_SERVICE: &str = "release repair";

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) order: OrderId,
    pub(super) action: RepairAction,
    /// The site reads only the files whose status has changed.
    #[serde(default)]
    pub(super) is_quick: bool,
    /// The site answers with its running time.
    #[serde(default)]
    pub(super) wants_time: bool,
}

impl Request {
    pub(super) fn new(order: OrderId, action: RepairAction) -> Self {
        Self { order, action, is_quick: false, wants_time: false }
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

/// How long the record of a site's end may take to reach a member.
pub(super) const RECORD_DELAY_MAX: Duration = Duration::from_secs(15);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
