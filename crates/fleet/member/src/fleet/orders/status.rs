//! Describes orders for the API, from their ledgers and the participants' gossip.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{OrderEta, OrderOutlook, OrderPart, OrderPartState, OrderPurpose, OrderState, Timestamp};
use dwcp_orchestration::order::{
    End, Ledger, Location, OnMiss, OrderId, Outcome, Phase, Priority, Progress, Purpose, Role, State,
};
use dwcp_outcome::text::clean;
use dwcp_outcome::{Cause, CauseKind};

use super::progress::{progress, with_unrecorded_ends};
use super::standing::{is_in_force, standing_notice};
use super::submit::RANDOM_KEY_PREFIX;
use super::{causes, details};
use crate::fleet::{Fleet, deadlines, releases};
use crate::ports::SILENT_AFTER;

/// One order, from the records or the archive.
pub fn status(fleet: &Fleet, id: OrderId) -> Option<dwcp_api::Order> {
    Some(describe(fleet, fleet.orders.ledger(id)?.as_ref(), &absences(fleet)))
}

/// All orders: the open ones, then the others, each group with the newest first. Orders are described as the
/// iterator advances, so a caller that needs only the first few does not pay for the archive.
pub fn list(fleet: &Fleet) -> impl Iterator<Item = dwcp_api::Order> {
    listing(fleet).map(|entry| entry.describe())
}

/// Like [`list`], for a caller that filters or counts all orders. A description has every participant, so describing the
/// whole archive would delay the other requests.
pub(crate) fn listing(fleet: &Fleet) -> impl Iterator<Item = Listed<'_>> {
    let mut ledgers: Vec<_> = fleet.orders.all().into_values().rev().collect();
    ledgers.sort_by_cached_key(|ledger| ledger.state().is_final() && !is_in_force(fleet, ledger.id));
    let ages = Arc::new(absences(fleet));
    ledgers.into_iter().map(move |ledger| Listed { fleet, ledger, ages: Arc::clone(&ages) })
}

/// An order that has not been described yet.
pub(crate) struct Listed<'a> {
    fleet: &'a Fleet,
    ledger: Arc<Ledger>,
    ages: Arc<BTreeMap<String, Duration>>,
}

impl Listed<'_> {
    pub(crate) fn describe(&self) -> dwcp_api::Order {
        describe(self.fleet, &self.ledger, &self.ages)
    }

    pub(crate) fn has_participant(&self, name: &String) -> bool {
        self.ledger.order.sources.contains(name) || self.ledger.order.receivers.contains(name)
    }

    /// The state that the description would have.
    pub(crate) fn state(&self) -> OrderState {
        let ledger = &self.ledger;
        let is_recorded = !self.fleet.orders.book().own.ends.contains_key(&ledger.id);
        let is_complete = |name| ledger.ends.get(name).is_some_and(|end: &End| end.error.is_none());
        match ledger.state() {
            State::Done if is_recorded && ledger.order.receivers.iter().all(is_complete) => OrderState::Done,
            State::Partial if is_recorded => OrderState::Partial,
            State::Failed if is_recorded => OrderState::Failed,
            State::Cancelled if is_recorded => OrderState::Cancelled,
            // Gossip, this node's unrecorded end or a receiver's omissions decide the state.
            State::Done
            | State::Partial
            | State::Failed
            | State::Cancelled
            | State::Paused
            | State::Running => self.describe().state,
        }
    }
}

/// Why each of the named participants waits, if it does.
pub(super) fn waits<'a>(fleet: &Fleet, recorded: &Ledger, names: &[&'a String]) -> Vec<(&'a str, Cause)> {
    let ledger = with_unrecorded_ends(fleet, recorded);
    let view = View {
        fleet,
        state: ledger.state(),
        ledger: &ledger,
        recorded,
        progress: &progress(fleet, ledger.id),
        ages: &absences(fleet),
        etas: &BTreeMap::new(),
        upgrades: fleet.gossip.needed_upgrades(),
        is_held: is_held(fleet, ledger.id),
    };
    let wait = |name: &&'a String| {
        let (state, cause) = view.unfinished(name, causes::role_of(&ledger, name));
        if state.is_final() { None } else { Some((name.as_str(), cause?)) }
    };
    names.iter().filter(|name| !ledger.ends.contains_key(**name)).filter_map(wait).collect()
}

fn is_held(fleet: &Fleet, id: OrderId) -> bool {
    let catalog = fleet.orders.releases();
    let candidate = catalog.release(id).and_then(|(group, _)| group.record.candidate_of(id));
    candidate.is_some_and(|candidate| candidate.held_at_ms.is_some())
}

fn absences(fleet: &Fleet) -> BTreeMap<String, Duration> {
    let reached = fleet.cluster.member().map(|local| local.replica.reached()).unwrap_or_default();
    fleet.gossip.absences(&reached)
}

fn describe(fleet: &Fleet, recorded: &Ledger, ages: &BTreeMap<String, Duration>) -> dwcp_api::Order {
    let ledger = releases::without_returning_sites(fleet, with_unrecorded_ends(fleet, recorded));
    let stale_s = fleet.stale_s();
    let (progress, etas) = (&progress(fleet, ledger.id), &deadlines::receiver_etas(fleet, ledger.id));
    let upgrades = fleet.gossip.needed_upgrades();
    let is_held = is_held(fleet, ledger.id);
    let order = View {
        fleet,
        state: ledger.state(),
        ledger: &ledger,
        recorded,
        progress,
        ages,
        etas,
        upgrades,
        is_held,
    }
    .order(stale_s, deadlines::outlook(fleet, &ledger));
    let obstacle = crate::fleet::placement::fetch_obstacle(fleet, &ledger);
    let described = releases::of_order(fleet, &ledger);
    let notice = obstacle
        .map(|obstacle| obstacle.text)
        .or_else(|| described.as_ref()?.notice.clone())
        .or_else(|| standing_notice(fleet, &ledger));
    let release = described.map(|described| described.release);
    dwcp_api::Order { notice: notice.or(order.notice), release, ..order }
}

/// Everything that is known about one order.
struct View<'a> {
    fleet: &'a Fleet,
    /// Includes the ends that are not recorded yet.
    ledger: &'a Ledger,
    state: State,
    recorded: &'a Ledger,
    progress: &'a BTreeMap<String, Progress>,
    ages: &'a BTreeMap<String, Duration>,
    etas: &'a BTreeMap<String, OrderEta>,
    /// The members that need an upgrade.
    upgrades: BTreeMap<String, Cause>,
    /// The order carries a candidate whose waves are held.
    is_held: bool,
}

impl View<'_> {
    fn order(&self, stale_s: Option<u64>, outlook: OrderOutlook) -> dwcp_api::Order {
        let Ledger { id, author, key, order, terms, .. } = self.ledger;
        let bytes_total = self.bytes_total();
        let parts =
            |names: &[String], role| names.iter().map(|name| self.part(name, role, bytes_total)).collect();
        let (sources, receivers): (Vec<_>, Vec<_>) =
            (parts(&order.sources, Role::Source), parts(&order.receivers, Role::Receiver));
        let (state, notice) = self.state(&sources, &receivers);
        let dataset = order.dataset().map(|dataset| dataset.name.clone());
        let place = |location: &Location| {
            location
                .path()
                .map_or_else(|| format!("@{}", dataset.as_deref().unwrap_or_default()), str::to_owned)
        };
        let has_ended_by_parts =
            state.is_final() && terms.intent != dwcp_orchestration::order::Intent::Cancel;
        dwcp_api::Order {
            schema: dwcp_api::Order::SCHEMA,
            id: *id,
            purpose: purpose(order.purpose()),
            state,
            notice,
            author: author.clone(),
            idempotency_key: Some(key.clone()).filter(|key| !key.starts_with(RANDOM_KEY_PREFIX)),
            path: place(&order.from),
            into: place(&order.into),
            dataset,
            delete: order.merge().delete,
            max_delete: order.merge().safeguards.max_delete,
            backup_dir: order.merge().safeguards.backup_dir.clone(),
            options: order.options.transfer.clone(),
            sync: order.options.sync.clone(),
            base: order.base().map(str::to_owned),
            atomic: order.is_atomic(),
            release: None,
            ready_percent: Some(order.ready_percent()).filter(|percent| *percent > 0),
            reverts: order.undone(),
            in_force_for: if is_in_force(self.fleet, *id) {
                order.selector().map(str::to_owned)
            } else {
                None
            },
            first_version: self.ledger.first_version(),
            priority: match terms.priority {
                Priority::High => dwcp_api::Priority::High,
                Priority::Normal => dwcp_api::Priority::Normal,
                Priority::Low => dwcp_api::Priority::Low,
            },
            deadline: terms.deadline_ms.map(Timestamp::from_unix_ms),
            on_miss: match terms.on_miss {
                OnMiss::Continue => dwcp_api::OnMiss::Continue,
                OnMiss::Cancel => dwcp_api::OnMiss::Cancel,
            },
            // The forecast assumes that the participants can move data.
            outlook: if state == OrderState::Waiting {
                OrderOutlook { eta: None, ..outlook }
            } else {
                outlook
            },
            bytes_total,
            entries_total: order.entries,
            bytes_done: mean_bytes_done(&receivers),
            created_at: Timestamp::from_unix_ms(order.created_ms),
            ended_at: if has_ended_by_parts {
                self.ledger.last_end_ms().map(Timestamp::from_unix_ms)
            } else {
                None
            },
            stale_s,
            sources,
            receivers,
        }
    }

    /// The size that a source has hashed. It differs from the scan at submission if the data has changed since.
    fn bytes_total(&self) -> u64 {
        let sizes = self.ledger.order.sources.iter().flat_map(|name| {
            let end = self.ledger.ends.get(name).filter(|end| end.outcome == Outcome::Done);
            [end.map(|end| end.bytes), self.progress.get(name).map(|progress| progress.bytes_total)]
        });
        sizes.flatten().find(|&bytes| bytes > 0).unwrap_or(self.ledger.order.bytes)
    }

    fn part(&self, name: &str, role: Role, bytes_total: u64) -> OrderPart {
        let published = self.ledger.ends.get(name);
        let end = published.map(|end| details::restored(self.fleet, self.ledger.id, name, end));
        let (end, progress) = (end.as_ref(), self.progress.get(name));
        let (state, wait) = end.map_or_else(|| self.unfinished(name, role), |end| (final_state(end), None));
        let error = end.map_or_else(|| wait.as_ref().map(Cause::to_string), |end| end.error.clone());
        let cause = end.map_or_else(|| wait.as_ref().map(Into::into), |end| causes::of_end(end, role));
        let reported = progress.cloned().unwrap_or_default();
        let bytes_done = match (role, state) {
            (Role::Source, _) => 0,
            (Role::Receiver, OrderPartState::Done) => bytes_total,
            (Role::Receiver, _) => end.map_or(reported.bytes_done, |end| end.bytes).min(bytes_total),
        };
        let report = end.map(|end| end.report.clone()).unwrap_or_default();
        let (notes, note_causes) = causes::notes(&report).unzip();
        let (failures, failure_causes) = report.omissions.iter().map(causes::left_out).unzip();
        let is_live = matches!(state, OrderPartState::Pending | OrderPartState::Running);
        OrderPart {
            name: name.to_owned(),
            state,
            bytes_done,
            rate_bytes_per_s: if state == OrderPartState::Running { reported.rate_bytes_per_s } else { 0 },
            bytes_sent: end.map_or(0, |end| end.bytes_sent).max(reported.bytes_sent),
            error,
            cause,
            eta: if is_live { self.etas.get(name).copied() } else { None },
            ended_at: end.map(|end| Timestamp::from_unix_ms(end.at_ms)),
            is_recorded: published.is_some() && published == self.recorded.ends.get(name),
            deleted: report.deleted,
            left_out: report.omitted,
            failures,
            failure_causes,
            notes,
            note_causes,
        }
    }

    /// The state of a part that has no end of its own.
    fn unfinished(&self, name: &str, role: Role) -> (OrderPartState, Option<Cause>) {
        let has_source = self.ledger.active_sources().next().is_some();
        match (self.state, role) {
            (State::Cancelled, _) => return (OrderPartState::Cancelled, None),
            (State::Done | State::Partial | State::Failed, Role::Source) => {
                return (OrderPartState::Done, None);
            }
            (State::Done | State::Partial | State::Failed, Role::Receiver) if !has_source => {
                return (
                    OrderPartState::Failed,
                    Some(Cause::new(CauseKind::SourceEnded, "the source's part has ended")),
                );
            }
            _ => {}
        }
        if let Some(age) = self.ages.get(name).filter(|age| **age >= SILENT_AFTER) {
            return (
                OrderPartState::Unreachable,
                Some(Cause::new(CauseKind::Unreachable, format!("no heartbeat for {} s", age.as_secs()))),
            );
        }
        if self.state == State::Paused {
            return (OrderPartState::Paused, None);
        }
        let waiting =
            |kind: CauseKind, reason: &str| (OrderPartState::Waiting, Some(Cause::new(kind, reason)));
        // Such a member may have its data already, or may get it from members that still accept its lanes.
        let is_advancing = self.progress.get(name).is_some_and(|it| it.is_ready || it.rate_bytes_per_s > 0);
        if !is_advancing && let Some(cause) = self.upgrades.get(name) {
            return (OrderPartState::Waiting, Some(cause.clone()));
        }
        if let Some(refusal) = self.progress.get(name).and_then(|progress| progress.refusal.as_ref()) {
            return waiting(CauseKind::Forbidden, &clean(refusal.as_bytes()));
        }
        if let Some(Progress { route_error: Some(error), route_error_kind, .. }) = self.progress.get(name) {
            let kind = route_error_kind.as_deref().map_or(CauseKind::Unknown, CauseKind::from_name);
            return waiting(kind, &details::restored_obstacle(self.fleet, self.ledger.id, name, error));
        }
        if let Some(earlier) = self.progress.get(name).and_then(|progress| progress.waits_for) {
            return waiting(
                CauseKind::Queued,
                &format!("order {earlier} writes to the same destination, and must end first"),
            );
        }
        if self.progress.get(name).is_some_and(|progress| progress.is_ready && !progress.is_switching) {
            let order = &self.ledger.order;
            if self.ledger.current_step().is_some() {
                return waiting(CauseKind::Ready, "it is ready, and switches in its wave");
            }
            if order.window().start_ms.is_some() {
                return waiting(CauseKind::Ready, "it is ready, and switches at the stated time");
            }
            if order.ready_percent() > 0 {
                return waiting(CauseKind::Ready, "it is ready, and switches when enough receivers are");
            }
            if self.is_held {
                return waiting(CauseKind::Ready, "it is ready, and switches when the hold ends");
            }
        }
        match self.progress.get(name).map(|progress| progress.phase).unwrap_or_default() {
            Phase::Starting => (OrderPartState::Pending, None),
            Phase::Running => (OrderPartState::Running, None),
            Phase::DiskFull => waiting(CauseKind::NoSpace, "its disk is full"),
            Phase::Queued => waiting(CauseKind::Queued, "it runs as many orders as it can"),
            Phase::Held => waiting(CauseKind::Postponed, "it is draining or disabled"),
            Phase::NoDataplane => waiting(CauseKind::NoDataplane, "its dataplane is not running"),
        }
    }

    fn state(&self, sources: &[OrderPart], receivers: &[OrderPart]) -> (OrderState, Option<String>) {
        let is_lost = |part: &&OrderPart| part.state.is_final() && part.state != OrderPartState::Done;
        let cause = || reason(sources.iter().chain(receivers).filter(is_lost));
        match self.state {
            // A receiver that is done has an error only if entries were left out, which makes a transfer partial too.
            State::Done => match reason(receivers.iter()) {
                None => (OrderState::Done, None),
                omissions => (OrderState::Partial, omissions),
            },
            State::Partial => (OrderState::Partial, cause()),
            State::Failed => (OrderState::Failed, cause()),
            State::Cancelled => (OrderState::Cancelled, cause()),
            State::Paused => (OrderState::Paused, None),
            State::Running => self.running_state(sources, receivers),
        }
    }

    fn running_state(&self, sources: &[OrderPart], receivers: &[OrderPart]) -> (OrderState, Option<String>) {
        let is_live =
            |part: &&OrderPart| matches!(part.state, OrderPartState::Pending | OrderPartState::Running);
        let is_unfinished = |part: &&OrderPart| !part.state.is_final();
        let live: Vec<&OrderPart> = receivers.iter().filter(is_live).collect();
        if live.is_empty() {
            // A receiver that is ready only waits for the others.
            let is_ready = |part: &&OrderPart| {
                part.state == OrderPartState::Waiting
                    && self.progress.get(&part.name).is_some_and(|it| it.is_ready)
            };
            let (ready, others): (Vec<_>, Vec<_>) =
                receivers.iter().filter(is_unfinished).partition(is_ready);
            return (OrderState::Waiting, reason(others.into_iter().chain(ready)));
        }
        if self.ledger.order.undone().is_some() || sources.iter().any(|part| is_live(&part)) {
            return (OrderState::Running, None);
        }
        let reported = live.iter().filter_map(|part| self.progress.get(&part.name));
        let permille = reported.map(|progress| progress.available_permille.min(1000)).max().unwrap_or(0);
        let source = reason(sources.iter().filter(is_unfinished)).unwrap_or_default();
        let notice = format!(
            "the source is not sending ({source}); the receivers have {} % of the data",
            permille / 10
        );
        // Pieces differ in size, so a receiver that has every available piece may still be a little behind.
        let available = u128::from(self.bytes_total()) * u128::from(permille.saturating_sub(20)) / 1000;
        let can_progress =
            permille == 1000 || live.iter().any(|part| u128::from(part.bytes_done) < available);
        (if can_progress { OrderState::Running } else { OrderState::Waiting }, Some(notice))
    }
}

fn final_state(end: &End) -> OrderPartState {
    match end.outcome {
        Outcome::Done => OrderPartState::Done,
        Outcome::Denied => OrderPartState::Denied,
        Outcome::Withdrawn => OrderPartState::Withdrawn,
        Outcome::Missed => OrderPartState::Cancelled,
        Outcome::Failed | Outcome::NoSpace | Outcome::Expired => OrderPartState::Failed,
    }
}

/// The first part's error, with the part's name.
fn reason<'a>(mut parts: impl Iterator<Item = &'a OrderPart>) -> Option<String> {
    parts.find_map(|part| {
        let error = part.error.as_ref()?;
        // A refusal starts with `NAME:PATH`.
        let has_name = error.strip_prefix(&part.name).is_some_and(|rest| rest.starts_with(':'));
        Some(if has_name { error.clone() } else { format!("{}: {error}", part.name) })
    })
}

fn mean_bytes_done(receivers: &[OrderPart]) -> u64 {
    let counted =
        || receivers.iter().filter(|part| !part.state.is_final() || part.state == OrderPartState::Done);
    let sum: u128 = counted().map(|part| u128::from(part.bytes_done)).sum();
    (sum / counted().count().max(1) as u128) as u64
}

fn purpose(purpose: Purpose) -> OrderPurpose {
    match purpose {
        Purpose::Copy => OrderPurpose::Copy,
        Purpose::Store => OrderPurpose::Store,
        Purpose::Repair => OrderPurpose::Repair,
        Purpose::Move => OrderPurpose::Move,
        Purpose::Fetch => OrderPurpose::Fetch,
    }
}
