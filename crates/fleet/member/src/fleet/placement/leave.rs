//! The checks before a member leaves the cluster or is removed. A member must not take the last intact copy of a data
//! set with it.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_cluster::{Condition, RecordWrite, WriteError};
use dwcp_orchestration::placement::{COPIES, DataSet, LEAVING_KEY, Outcome, POOLS, Verification, View};
use dwcp_outcome::text::clean;

use super::datasets::put;
use super::pool::own_pool;
use super::read_back::read_back;
use super::view::{current_view, view};
use super::witnesses::{Testimony, ask_witnesses, end_inquiry};
use crate::fleet::Fleet;
use crate::fleet::orders::OrderError;
use crate::fleet::state::pools::Subject;
use crate::ports::LocalMember;

/// Whether this node may leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// It may leave now.
    Ready,
    /// Other holders are still verifying this many copies. Another call continues to wait for them.
    Verifying(usize),
}

/// Why a witness does not count, by the ID of the data set and then by the holder.
type Rejections = BTreeMap<String, BTreeMap<String, String>>;

/// Has another holder of each of this node's data sets verify its whole copy, and pass a read-back. It then marks this
/// node as leaving, so that no other holder deletes a copy in reliance on it.
pub async fn prepare_leave(fleet: &Fleet) -> Result<Readiness, OrderError> {
    let local = &fleet.cluster.member()?;
    let result = verify_and_mark(fleet, local).await;
    if !matches!(result, Ok(Readiness::Verifying(_))) {
        end_inquiry(fleet, &Subject::Leave);
    }
    result
}

/// Refuses the removal of another member if that would leave a data set without a usable copy. It asks no holder,
/// because the member may be dead or faulty.
pub fn check_removal(fleet: &Fleet, member: &str) -> Result<(), OrderError> {
    let view = current_view(fleet);
    let mut names: Vec<&str> = view.last_copies(member).map(|set| set.rule.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    names.sort_unstable();
    let omitted = names.len().saturating_sub(NAMES_MAX);
    names.truncate(NAMES_MAX);
    let more = if omitted > 0 { format!(" and {omitted} other data sets") } else { String::new() };
    let member = clean(member.as_bytes());
    Err(OrderError::Conflict(format!(
        "{member} holds the last usable copy of {}{more}; run `dwcp cluster evacuate {member}` first, or pass \
         --force to remove it anyway",
        names.join(", ")
    )))
}

async fn verify_and_mark(fleet: &Fleet, local: &Rc<LocalMember>) -> Result<Readiness, OrderError> {
    let roster = local.roster();
    let Some(name) = roster.by_replica(local.me).map(|member| &member.name) else {
        return Ok(Readiness::Ready);
    };
    let started = fleet.now().instant;
    let mut rejections = Rejections::new();
    let mut conflicts = 0;
    loop {
        let records = local.records();
        let view = view(fleet, local);
        let has_copies =
            fleet.pools.state().listing.as_ref().is_some_and(|listing| !listing.copies.is_empty());
        if !has_copies && (view.catalog.sets.is_empty() || own_pool(&fleet.host.mesh()).is_none()) {
            return Ok(Readiness::Ready);
        }
        let wanted = choose_witnesses(&view, name, &rejections)?;
        let mut unverified = 0;
        for Testimony { holder, set, verification } in
            ask_witnesses(fleet, local, &Subject::Leave, wanted).await
        {
            let dataset = &view.catalog.sets[&set];
            let reason = match verification {
                Verification::Intact if !needs_read_back(fleet, dataset, name, &holder) => continue,
                // The holder's routine read-backs continue meanwhile, so the next request has fewer to do.
                Verification::Intact if fleet.elapsed(started) >= WAIT => None,
                Verification::Intact => match read_back(fleet, local, dataset, &holder, PIECES).await {
                    Outcome::Done => continue,
                    Outcome::Postponed | Outcome::Refused(_) | Outcome::Corrupt => {
                        Some(format!("the copy on {holder} did not pass a read-back"))
                    }
                },
                Verification::Running(_) => None,
                Verification::Damaged(text) => Some(format!("the copy on {holder} is damaged: {text}")),
                Verification::Failed(text) => Some(format!("the copy on {holder} was not verified: {text}")),
            };
            unverified += 1;
            if let Some(reason) = reason {
                rejections.entry(set).or_default().insert(holder, reason);
            }
        }
        if unverified > 0 && fleet.elapsed(started) >= WAIT {
            return Ok(Readiness::Verifying(unverified));
        }
        if unverified > 0 {
            continue;
        }
        // The conditions fail if a witness has given up its copy, or has begun to leave, since `records` was read.
        let conditions =
            [COPIES, POOLS].map(|table| Condition::Table { table, version: records.table_version(table) });
        let puts = vec![put(POOLS, local.fingerprint(), LEAVING_KEY, &fleet.now().unix_ms)];
        match local
            .write_records(RecordWrite { conditions: conditions.into(), puts, deletes: Vec::new() })
            .await
        {
            Ok(_) => return Ok(Readiness::Ready),
            Err(WriteError::Conflict) if conflicts < CONFLICTS_MAX => conflicts += 1,
            Err(error) => return Err(error.into()),
        }
    }
}

/// A witness's answer is only a claim, so it must also have shown that it has the data. If the copy of the member `name`
/// is damaged, that member has no manifest to check against, and takes no intact copy with it.
fn needs_read_back(fleet: &Fleet, set: &DataSet, name: &str, witness: &str) -> bool {
    let state = fleet.pools.state();
    let has_passed = state.holder.as_ref().is_some_and(|holder| holder.has_read_back(set, witness));
    !has_passed && !set.is_damaged_at(name)
}

/// Chooses one witness for each data set of the member `name`. The result lists the data sets by witness.
fn choose_witnesses(
    view: &View,
    name: &str,
    rejections: &Rejections,
) -> Result<BTreeMap<String, Vec<String>>, OrderError> {
    let mut wanted = BTreeMap::<String, Vec<String>>::new();
    let mut last = Vec::new();
    for set in view.held_by(name) {
        let is_rejected = |holder: &str| rejections.get(&set.id).is_some_and(|it| it.contains_key(holder));
        match view.remaining_holders(set, name).into_iter().find(|holder| !is_rejected(holder)) {
            Some(holder) => wanted.entry(holder.to_owned()).or_default().push(set.id.clone()),
            None => last.push(set),
        }
    }
    let Some(first) = last.first() else { return Ok(wanted) };
    let reason = rejections.get(&first.id).and_then(|reasons| reasons.values().next());
    let reason = reason.map(|reason| format!(" ({})", clean(reason.as_bytes()))).unwrap_or_default();
    let more =
        if last.len() > 1 { format!(" and {} other data sets", last.len() - 1) } else { String::new() };
    Err(OrderError::Conflict(format!(
        "this node holds the last usable copy of {}{reason}{more}; run `dwcp cluster evacuate {name}` first",
        first.rule.name
    )))
}

/// The time after which a request is answered, although the witnesses have not finished.
const WAIT: Duration = Duration::from_secs(20);
const CONFLICTS_MAX: usize = 10;
/// The data sets that an error names.
const NAMES_MAX: usize = 20;
/// The pieces of a read-back. As in a routine one, they only have to show that the witness has the data at all.
const PIECES: u32 = 2;
