//! Plans the rollback of a release. It is this node's order, and runs with this node's rights.
use dwcp_api::RollbackRequest;
use dwcp_config::MemberSelector;
use dwcp_orchestration::order::{Intent, Kind, Ledger, Order, OrderId};
use dwcp_orchestration::release::{
    Command, Condition, DIGEST_DIGITS_MIN, Group, Operation, Origin, Release, lists_names,
};
use dwcp_outcome::text::clean;

use super::choice::{Choices, check_seen, unknown_path};
use super::plan::{Operator, Plan};
use super::store::Snapshot;
use super::words::{command, label, shell_word, unnamed};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// One request to undo the latest release of a group.
pub(super) struct Undo<'a, 'f> {
    fleet: &'f Fleet,
    snapshot: &'a Snapshot,
    group: &'a Group,
    pub(super) latest: &'a Release,
    has_owner_key: bool,
}

pub(super) fn plan_rollback<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    request: &RollbackRequest,
    operator: &Operator,
) -> Result<Plan<'a>, OrderError> {
    let local = fleet.cluster.member()?;
    let choices = Choices::at(snapshot, &request.path)?;
    let wanted = request.release.as_deref().map(str::trim);
    let group = match &request.selector {
        None => {
            // A single order has no selector, so its ID must be enough to choose it.
            let is_named =
                |group: &Group| wanted.and_then(|it| it.parse().ok()) == Some(group.record.last_order);
            choices.prefer(|group| group.origin == Origin::Once && is_named(group)).only()?
        }
        Some(selector) => {
            let exact = choices.with_selector(selector)?;
            if exact.is_none_or(|group| gives_way(snapshot, group))
                && let Some(part) = Part::find(&local, snapshot, &choices, selector)
            {
                check_seen(&part.group.record, request.order, None)?;
                return Undo::new(fleet, snapshot, part.group, operator)?.for_part(part, wanted);
            }
            exact.ok_or_else(|| choices.unknown(selector))?
        }
    };
    check_seen(&group.record, request.order, None)?;
    let undo = Undo::new(fleet, snapshot, group, operator)?;
    let Some(wanted) = wanted else {
        undo.refuse_repeat()?;
        return undo.return_to(snapshot.catalog.previous(group).as_ref());
    };
    let target = undo.find(wanted)?;
    if undo.is_in_force(&target) {
        let summary = format!("{} is in force already", label(&target));
        return Ok(Plan { order: Some(target.id), ..Plan::new(group, summary, Vec::new()) });
    }
    undo.check_followed()?;
    undo.deliver(&target)
}

/// Whether the selector of a group means only some sites of another group, which they follow. That holds for named sites and
/// for an earlier rollback, whose own precedence would be too low to take the sites out of a later candidate.
fn gives_way(snapshot: &Snapshot, group: &Group) -> bool {
    let record = &group.record;
    let is_exception =
        lists_names(&record.selector) || record.desired().is_none_or(|it| it.order.restored().is_some());
    is_exception && snapshot.catalog.verdicts(group, snapshot.now_ms).is_empty()
}

/// Plans the rollback of the order `id` to the release before it.
pub(super) fn plan_revert<'a>(
    fleet: &Fleet,
    snapshot: &'a Snapshot,
    id: OrderId,
    operator: &Operator,
) -> Result<Plan<'a>, OrderError> {
    let catalog = &snapshot.catalog;
    let Some(ledger) = catalog.order(id) else {
        fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
        return Err(OrderError::Invalid(format!(
            "order {id} has kept no previous release, because it had no --atomic"
        )));
    };
    if let Some(group) = catalog.reverted_group(ledger) {
        return Undo::new(fleet, snapshot, group, operator)?.return_to(catalog.previous(group).as_ref());
    }
    if orders::is_in_force(fleet, id)
        && let Some((group, _)) = catalog.release(id)
    {
        return Err(OrderError::Conflict(format!(
            "the release of order {id} is no longer the current one; `{}` undoes the latest",
            command(catalog, group, "rollback")
        )));
    }
    // Each site refuses the revert by itself if it has another release.
    let order = revert_order(fleet, snapshot, ledger)?;
    let group =
        catalog.groups().iter().find(|group| Some(&group.record.path) == ledger.release_path().as_ref());
    let group = group.ok_or(OrderError::Unknown(id))?;
    Ok(Plan::new(group, REVERT_SUMMARY.to_owned(), vec![Operation::Replace(Box::new(order), Vec::new())]))
}

fn revert_order(fleet: &Fleet, snapshot: &Snapshot, ledger: &Ledger) -> Result<Order, OrderError> {
    let order = snapshot.catalog.revert_order(ledger, &orders::progress(fleet, ledger.id));
    order.ok_or_else(|| OrderError::Finished(format!("no receiver has the release of order {}", ledger.id)))
}

/// Some of the sites that follow one group.
struct Part<'a> {
    group: &'a Group,
    selector: String,
    sites: Vec<String>,
}

impl<'a> Part<'a> {
    fn find(local: &LocalMember, snapshot: &Snapshot, choices: &Choices<'a>, selector: &str) -> Option<Self> {
        let selector = orders::parse_selector(&local.roster(), selector).ok()?;
        let sites: Vec<String> = orders::selected(&local.roster(), &selector).into_iter().collect();
        let has_all = |group: &&Group| {
            let follows = |site: &String| {
                snapshot.catalog.offers(&group.record.path, site).first().is_some_and(|it| it.group.is(group))
            };
            !sites.is_empty() && sites.iter().all(follows)
        };
        let group = choices.all().iter().copied().find(has_all)?;
        Some(Self { group, selector, sites })
    }
}

impl<'a, 'f> Undo<'a, 'f> {
    pub(super) fn new(
        fleet: &'f Fleet,
        snapshot: &'a Snapshot,
        group: &'a Group,
        operator: &Operator,
    ) -> Result<Self, OrderError> {
        let latest = group.record.latest().ok_or_else(|| unknown_path(&group.record.path))?;
        Ok(Self { fleet, snapshot, group, latest, has_owner_key: operator.owner_key.is_some() })
    }

    /// Rolls back to `target`. Without one, each site exchanges its tree for the one before.
    fn return_to(&self, target: Option<&Release>) -> Result<Plan<'a>, OrderError> {
        self.check_followed()?;
        if let Some(target) = target
            && let Some(plan) = self.try_delivery(target)?
        {
            return Ok(plan);
        }
        let ledger = self.snapshot.catalog.order(self.latest.id).ok_or_else(|| {
            OrderError::Conflict(format!(
                "no release is known before {}; send the earlier build",
                label(self.latest)
            ))
        })?;
        let mut revert = revert_order(self.fleet, self.snapshot, ledger)?;
        revert.receivers.retain(|site| !self.snapshot.catalog.is_taken(self.group, self.latest, site));
        Ok(Plan::new(self.group, REVERT_SUMMARY.to_owned(), vec![self.replacement(revert)?]))
    }

    /// Returns `None` if no order can deliver `target` again, so that only a revert works.
    pub(super) fn try_delivery(&self, target: &Release) -> Result<Option<Plan<'a>>, OrderError> {
        match self.deliver(target) {
            Err(OrderError::Unsupported(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    fn deliver(&self, target: &Release) -> Result<Plan<'a>, OrderError> {
        let Self { snapshot, group, .. } = *self;
        let mut summary = format!("{} is the stable release", label(target));
        summary.extend(
            group.record.candidate.as_ref().map(|it| format!(", and {} is aborted", label(&it.release))),
        );
        let mut plan = Plan::new(group, summary, Vec::new());
        plan.subjects.push(target.id);
        // A return from a candidate to the stable release is an abort, which leaves the other sites alone.
        if let Some(stable) = &group.record.stable
            && stable.id < self.latest.id
            && stable.has_tree_of(target)
            && group.author == snapshot.name
            && self.keeps_stable_order()
        {
            plan.order = Some(stable.id);
            plan.operations.push(Operation::Change(group, Command::Abort));
        } else {
            plan.operations.push(self.replacement(self.order_for(target)?)?);
        }
        Ok(plan)
    }

    /// Whether the stable release's own order can take the sites back.
    pub(super) fn keeps_stable_order(&self) -> bool {
        let carrier = self
            .group
            .record
            .stable
            .as_ref()
            .and_then(|stable| self.snapshot.catalog.carrier(self.group, stable));
        let is_delivering =
            carrier.is_some_and(|ledger| ledger.keeps_parts() && ledger.terms.intent == Intent::Run);
        is_delivering && self.group.origin == Origin::Stored
    }

    /// Gives some sites a release of their own, which lasts until the next one of their group.
    fn for_part(&self, part: Part<'_>, wanted: Option<&str>) -> Result<Plan<'a>, OrderError> {
        self.check_authority()?;
        let target = match wanted {
            Some(wanted) => self.find(wanted)?,
            None => {
                self.refuse_repeat()?;
                let none =
                    || OrderError::Conflict(format!("no release is known before {}", label(self.latest)));
                self.snapshot.catalog.previous(self.group).ok_or_else(none)?
            }
        };
        let summary = format!(
            "{} is the release of {} until the next one for {}",
            label(&target),
            part.selector,
            self.group.record.selector
        );
        let mut order = Order { receivers: part.sites, ..self.order_for(&target)? };
        if let Kind::Rollback(rollback) = &mut order.kind {
            rollback.to = part.selector;
        }
        let operations = vec![Operation::Replace(Box::new(order), Vec::new())];
        Ok(Plan { subjects: vec![target.id], ..Plan::new(self.group, summary, operations) })
    }

    fn order_for(&self, target: &Release) -> Result<Order, OrderError> {
        // A selector can list only a limited number of names.
        let is_valid =
            |order: &Order| order.selector().is_some_and(|it| it.parse::<MemberSelector>().is_ok());
        self.snapshot.catalog.rollback_order(self.group, target).filter(is_valid).ok_or_else(|| {
            OrderError::Unsupported(format!(
                "the sites have no manifest of {}, or its rollback would have to name more than 128 sites; send \
                 it again with `dwcp releases create`",
                label(target)
            ))
        })
    }

    fn find(&self, wanted: &str) -> Result<Release, OrderError> {
        let shown = clean(wanted.as_bytes());
        match &self.snapshot.catalog.find_releases(self.group, wanted)[..] {
            [only] => Ok(only.clone()),
            [] => Err(OrderError::Invalid(format!(
                "no site has had a release '{shown}' there that was meant for this whole group; `dwcp releases {}` lists \
                 them, and a digest needs {DIGEST_DIGITS_MIN} digits",
                shell_word(&self.group.record.path)
            ))),
            several => {
                let describe = |it: &Release| format!("{} (order {})", unnamed(it.id, it.digest()), it.id);
                let choices: Vec<String> = several.iter().take(CHOICES_MAX).map(describe).collect();
                Err(OrderError::Invalid(format!(
                    "'{shown}' is ambiguous, because it matches {} different trees; give a digest instead: {}",
                    several.len(),
                    choices.join(", ")
                )))
            }
        }
    }

    /// Whether a rollback to `target` would change nothing.
    fn is_in_force(&self, target: &Release) -> bool {
        let Snapshot { catalog, now_ms, .. } = self.snapshot;
        let is_delivering = catalog.carrier(self.group, target).is_some_and(|ledger| ledger.keeps_parts());
        let verdicts = catalog.verdicts(self.group, *now_ms);
        let has_strays = verdicts.iter().any(|verdict| verdict.condition == Condition::OtherRelease);
        // A rollback to the candidate must not take it past its waves.
        let is_candidate = self.group.record.candidate_of(target.id).is_some();
        is_candidate || (target.id == self.latest.id && is_delivering && !has_strays)
    }

    /// A repeated command must go neither further back nor forward again.
    fn refuse_repeat(&self) -> Result<(), OrderError> {
        if self.latest.order.undone().is_none()
            && self.group.record.aborted().is_none_or(|it| it.id == self.latest.id)
        {
            return Ok(());
        }
        let path = shell_word(&self.group.record.path);
        Err(OrderError::Conflict(format!(
            "{path} was rolled back already; name a release from `dwcp releases {path}`"
        )))
    }

    fn check_followed(&self) -> Result<(), OrderError> {
        if self.group.sites.iter().any(|site| !self.snapshot.catalog.is_taken(self.group, self.latest, site))
        {
            return Ok(());
        }
        Err(OrderError::Conflict(format!(
            "the release of order {} is no longer the current one at any site; `dwcp releases` shows what the sites follow",
            self.latest.id
        )))
    }

    pub(super) fn check_authority(&self) -> Result<(), OrderError> {
        let author = &self.group.author;
        if self.open_orders().is_empty() || *author == self.snapshot.name || self.has_owner_key {
            return Ok(());
        }
        Err(OrderError::Denied(vec![format!(
            "only the author of order {} can roll it back: run the command on {author}, or as an administrator of a member \
             that stores the owner key",
            self.latest.id
        )]))
    }

    fn open_orders(&self) -> Vec<OrderId> {
        let carriers =
            self.group.record.active().filter_map(|it| self.snapshot.catalog.carrier(self.group, it));
        carriers.filter(|ledger| ledger.is_open()).map(|ledger| ledger.id).collect()
    }

    /// Puts `order` in the place of the group's open orders.
    fn replacement(&self, order: Order) -> Result<Operation<'a>, OrderError> {
        self.check_authority()?;
        let mut replaced = self.open_orders();
        // A revert undoes only one switch, so the stable release stays if that was a candidate's.
        replaced.retain(|id| order.reverted().is_none() || *id == self.latest.id);
        Ok(Operation::Replace(Box::new(order), replaced))
    }
}

const REVERT_SUMMARY: &str = "each site returns to its own earlier tree, if it has one";
const CHOICES_MAX: usize = 5;
