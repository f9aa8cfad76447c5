//! Submits the rollback of a release. It is this node's order, and runs with this node's rights.
use std::rc::Rc;

use dwcp_api::RollbackRequest;
use dwcp_config::MemberSelector;
use dwcp_orchestration::order::{Intent, Kind, Order, OrderId};
use dwcp_orchestration::release::{Condition, DIGEST_DIGITS_MIN, Group, Origin, Release};
use dwcp_outcome::text::clean;

use super::abort::{keeps_stable_order, note_abort};
use super::change::{Operator, check_seen};
use super::choice::{Choices, unknown_path};
use super::exchange::{exchange_order, has_failed_everywhere};
use super::store::Snapshot;
use super::words::{command, label, shell_word, unnamed};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// One request to undo the latest release of a group.
pub(super) struct Undo<'a> {
    fleet: &'a Rc<Fleet>,
    snapshot: &'a Snapshot,
    group: &'a Group,
    pub(super) latest: &'a Release,
    operator: &'a Operator,
}

/// Rolls a destination back, and returns the new order.
pub async fn roll_back(
    fleet: &Rc<Fleet>,
    request: &RollbackRequest,
    operator: &Operator,
) -> Result<OrderId, OrderError> {
    let local = orders::writable_member(fleet).await?;
    let snapshot = Snapshot::current(fleet);
    let choices = Choices::at(&snapshot, &request.path)?;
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
            let is_followed =
                exact.is_some_and(|it| !snapshot.catalog.verdicts(it, snapshot.now_ms).is_empty());
            let is_active = exact.is_some_and(|it| it.record.desired().is_some());
            if !is_followed
                && !is_active
                && let Some(part) = Part::find(&local, &snapshot, &choices, selector)
            {
                check_seen(&part.group.record, request.order, None)?;
                return Undo::new(fleet, &snapshot, part.group, operator)?.for_part(part, wanted).await;
            }
            exact.ok_or_else(|| choices.unknown(selector))?
        }
    };
    check_seen(&group.record, request.order, None)?;
    let undo = Undo::new(fleet, &snapshot, group, operator)?;
    let Some(wanted) = wanted else {
        undo.refuse_repeat()?;
        return undo.return_to(snapshot.catalog.previous(group).as_ref()).await;
    };
    let target = undo.find(wanted)?;
    if undo.is_in_force(&target) {
        return Ok(target.id);
    }
    undo.check_followed()?;
    undo.deliver(&target).await
}

/// Rolls the order `id` back to the release before it, and returns the new order.
pub async fn revert(fleet: &Rc<Fleet>, id: OrderId, operator: &Operator) -> Result<OrderId, OrderError> {
    orders::writable_member(fleet).await?;
    let snapshot = Snapshot::current(fleet);
    let catalog = &snapshot.catalog;
    let Some(ledger) = catalog.order(id) else {
        fleet.orders.ledger(id).ok_or(OrderError::Unknown(id))?;
        return Err(OrderError::Invalid(format!(
            "order {id} has kept no previous release, because it had no --atomic"
        )));
    };
    if let Some(group) = catalog.reverted_group(ledger) {
        return Undo::new(fleet, &snapshot, group, operator)?
            .return_to(catalog.previous(group).as_ref())
            .await;
    }
    if orders::is_in_force(fleet, id)
        && let Some((group, _)) = catalog.release(id)
    {
        return Err(OrderError::Conflict(format!(
            "the release of order {id} is no longer the current one; `{}` undoes the latest",
            command(catalog, group, "rollback")
        )));
    }
    // Each site refuses the exchange by itself if it has another release.
    submit(fleet, exchange_order(fleet, ledger)?, operator).await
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

impl<'a> Undo<'a> {
    pub(super) fn new(
        fleet: &'a Rc<Fleet>,
        snapshot: &'a Snapshot,
        group: &'a Group,
        operator: &'a Operator,
    ) -> Result<Self, OrderError> {
        let latest = group.record.latest().ok_or_else(|| unknown_path(&group.record.path))?;
        Ok(Self { fleet, snapshot, group, latest, operator })
    }

    /// Rolls back to `target`. Without one, each site exchanges its tree for the one before.
    async fn return_to(&self, target: Option<&Release>) -> Result<OrderId, OrderError> {
        self.check_followed()?;
        if let Some(target) = target
            && let Some(id) = self.try_rollback(target).await?
        {
            return Ok(id);
        }
        let ledger = self.snapshot.catalog.order(self.latest.id).ok_or_else(|| {
            OrderError::Conflict(format!(
                "no release is known before {}; send the earlier build",
                label(self.latest)
            ))
        })?;
        let mut exchange = exchange_order(self.fleet, ledger)?;
        exchange.receivers.retain(|site| !self.snapshot.catalog.is_taken(self.group, self.latest, site));
        self.replace(exchange).await
    }

    /// Returns `None` if no order can deliver `target` again, so that only an exchange works.
    pub(super) async fn try_rollback(&self, target: &Release) -> Result<Option<OrderId>, OrderError> {
        match self.deliver(target).await {
            Err(OrderError::Unsupported(_)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// A return from a candidate to the stable release is an abort, which leaves the other sites alone.
    async fn deliver(&self, target: &Release) -> Result<OrderId, OrderError> {
        let Self { fleet, snapshot, group, .. } = *self;
        let stable = group
            .record
            .stable
            .as_ref()
            .filter(|stable| stable.id < self.latest.id && stable.has_tree_of(target));
        if let Some(stable) = stable
            && group.author == snapshot.name
            && keeps_stable_order(snapshot, group)
        {
            return note_abort(fleet, group, self.operator).await.map(|()| stable.id);
        }
        self.replace(self.order_for(target)?).await
    }

    /// Gives some sites a release of their own, which lasts until the next one of their group.
    async fn for_part(&self, part: Part<'_>, wanted: Option<&str>) -> Result<OrderId, OrderError> {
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
        let mut order = Order { receivers: part.sites, ..self.order_for(&target)? };
        if let Kind::Rollback(rollback) = &mut order.kind {
            rollback.to = part.selector;
        }
        submit(self.fleet, order, self.operator).await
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
        if self.open_orders().is_empty() || *author == self.snapshot.name || self.operator.owner_key.is_some()
        {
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

    /// Records `order` before it cancels the ones that it replaces, so that a refusal changes nothing.
    async fn replace(&self, order: Order) -> Result<OrderId, OrderError> {
        self.check_authority()?;
        let mut replaced = self.open_orders();
        // An exchange undoes only one switch, so the stable release stays if that was a candidate's.
        replaced.retain(|id| order.reverted().is_none() || *id == self.latest.id);
        let id = submit(self.fleet, order, self.operator).await?;
        if replaced.is_empty() || has_failed_everywhere(self.fleet, id).await {
            return Ok(id);
        }
        for earlier in replaced {
            self.cancel(earlier).await.map_err(|error| {
                OrderError::InDoubt(format!(
                    "order {id} rolls the release back, but order {earlier} must still be cancelled: {error}"
                ))
            })?;
        }
        Ok(id)
    }

    pub(super) async fn cancel(&self, id: OrderId) -> Result<(), OrderError> {
        let owner_key =
            if self.group.author == self.snapshot.name { None } else { self.operator.owner_key.as_ref() };
        match orders::change(self.fleet, id, owner_key, |terms| terms.intent = Intent::Cancel).await {
            Err(OrderError::Finished(_)) => Ok(()),
            result => result,
        }
    }
}

pub(super) async fn submit(
    fleet: &Rc<Fleet>,
    mut order: Order,
    operator: &Operator,
) -> Result<OrderId, OrderError> {
    let roster = fleet.cluster.member()?.roster();
    order.receivers.retain(|name| roster.by_name(name).is_some());
    Ok(super::submit(fleet, order, None, Some(&operator.name)).await?.id)
}

const CHOICES_MAX: usize = 5;
