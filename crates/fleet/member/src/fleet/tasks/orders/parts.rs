//! Applies the order rules to this node's parts, declares the result to the dataplane, and publishes the progress.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_orchestration::order::{
    Action, Claim, Clearance, End, Intent, Ledger, Location, Observation, OrderId, Outcome, Phase, Progress,
    Role, Stage, State, base_path, clearance, next_action,
};
use dwcp_outcome::{Cause, CauseKind};

use super::claims::Claims;
use super::declaration::Declaration;
use super::run::Run;
use super::standby::KEPT_PARTS_MAX;
use crate::fleet::orders::AccessError;
use crate::fleet::releases::{self, Assigned, Hold};
use crate::fleet::{Fleet, orders};
use crate::mesh::Mesh;
use crate::ports::LocalMember;
use crate::swarm::{DeclaredPart, PARTS_MAX};

/// This node's parts.
pub(super) struct Parts<'a> {
    fleet: &'a Rc<Fleet>,
    /// The parts that are declared to the dataplane.
    runs: BTreeMap<OrderId, Run>,
    claims: Claims,
    /// Whether this update has passed a part that waits for an earlier order.
    has_waiting_part: bool,
    /// The finished parts of standing orders that this update has kept.
    kept_parts: usize,
    /// Whether this update could not decide about a started part. Leaving it out would delete its partial files.
    is_undecided: bool,
    /// The orders for which this node publishes a fact, and when each fact was last needed.
    published: BTreeMap<OrderId, Instant>,
    /// Since when this node has been draining or disabled.
    held_since: Option<Instant>,
    new_ends: Vec<(OrderId, End)>,
}

/// The inputs of one update.
struct Round<'a> {
    mesh: &'a Mesh,
    name: &'a str,
    claims: Vec<Claim>,
    /// What this node should do at the path of each release.
    assigned: BTreeMap<String, Assigned>,
    now: Instant,
    now_ms: u64,
    /// Whether the node is draining or disabled. It then starts no part and forwards nothing.
    is_held: bool,
    /// Whether the records are known to be current since control started.
    is_caught_up: bool,
}

impl<'a> Parts<'a> {
    pub(super) fn new(fleet: &'a Rc<Fleet>) -> Self {
        Self {
            fleet,
            runs: BTreeMap::new(),
            claims: Claims::default(),
            has_waiting_part: false,
            kept_parts: 0,
            is_undecided: false,
            published: BTreeMap::new(),
            held_since: None,
            new_ends: Vec::new(),
        }
    }

    pub(super) fn update(&mut self, local: &LocalMember) {
        let fleet = self.fleet;
        let (mesh, now) = (fleet.host.mesh(), fleet.now().instant);
        let is_held = !mesh.config.enabled || fleet.host.is_draining();
        self.held_since = is_held.then(|| self.held_since.unwrap_or(now));
        let (name, ledgers, own) = {
            let book = fleet.orders.book();
            (book.name.clone(), Arc::clone(&book.ledgers), book.own.clone())
        };
        let mut arriving = fleet.orders.book_mut().rerun_hooks.clone();
        arriving.extend(self.runs.iter().filter(|(_, run)| run.arrival.is_running()).map(|(id, _)| id));
        arriving.extend(own.switches.keys());
        let reopened = still_reopened(fleet);
        let round = Round {
            mesh: &mesh,
            name: &name,
            claims: self.claims.update(fleet, &mesh, &ledgers, &arriving),
            assigned: releases::assigned_here(fleet),
            now,
            now_ms: fleet.now().unix_ms,
            is_held,
            is_caught_up: local.records().is_caught_up(),
        };
        releases::note_assignments(fleet, &round.assigned);
        let mut previous = std::mem::take(&mut self.runs);
        let is_open = |it: &&Ledger| {
            it.is_open()
                || previous.contains_key(&it.id)
                || own.ends.contains_key(&it.id)
                || own.switches.contains_key(&it.id)
        };
        let mut open: Vec<&Ledger> = ledgers.values().map(AsRef::as_ref).filter(is_open).collect();
        // The dataplane removes the partial files of a part that is left out, so started parts keep their slots.
        open.sort_by_key(|ledger| !own.started.contains(&ledger.id));
        let mut declared = Vec::new();
        self.has_waiting_part = false;
        self.kept_parts = 0;
        for ledger in open {
            let role = if reopened.contains(&ledger.id) { None } else { ledger.role(&name) };
            let Some(role) = role else {
                // If this node ran the standing order again, the end in a lingering fact would count.
                if self.published.remove(&ledger.id).is_some() {
                    orders::retract_progress(fleet, ledger.id);
                }
                continue;
            };
            let is_started = own.started.contains(&ledger.id);
            let is_resumed = (is_started && ledger.is_open()) || own.switches.contains_key(&ledger.id);
            let resumed = || is_resumed.then(|| Run::new(role, ledger.terms, now));
            let run = previous.remove(&ledger.id).or_else(resumed);
            let progress = self.step(&round, ledger, run, &mut declared);
            // A standing order may last for years, and its recorded ends need no facts.
            if ledger.keeps_parts() && ledger.ends.contains_key(&name) && ledger.state().is_final() {
                continue;
            }
            orders::publish_progress(fleet, local, ledger, progress);
            self.published.insert(ledger.id, now);
        }
        self.report_switches();
        declared.extend(fleet.pools.read_back_parts(now));
        if !std::mem::take(&mut self.is_undecided) {
            fleet.swarms.set_parts(declared);
        }
        self.published.retain(|id, needed_at| {
            let is_kept = now.duration_since(*needed_at) < FACT_LINGER;
            if !is_kept {
                orders::retract_progress(fleet, *id);
            }
            is_kept
        });
    }

    /// Notes in the reports of the trees which switches are announced or running.
    fn report_switches(&self) {
        let book = &mut *self.fleet.orders.book_mut();
        // No part takes the result of a switch whose order has gone, or no longer selects this node.
        if !self.is_undecided {
            book.own.switches.retain(|_, switch| switch.result.is_none());
        }
        let announced = self
            .runs
            .iter()
            .filter(|(_, run)| run.arrival.is_switching())
            .filter_map(|(id, _)| book.ledgers.get(id));
        let ledgers =
            announced.map(AsRef::as_ref).chain(book.own.switches.values().map(|switch| &switch.ledger));
        let switching: BTreeMap<String, OrderId> =
            ledgers.filter_map(|ledger| Some((ledger.release_path()?, ledger.id))).collect();
        for (path, trees) in &mut book.own.trees {
            let id = switching.get(path).copied();
            let has_changed = std::mem::replace(&mut trees.switching, id) != id;
            // Only an announcement waits for its record. A quick switch in the last wave thus needs no write of its own.
            if has_changed && id.is_some_and(|id| !book.own.switches.contains_key(&id)) {
                self.fleet.orders.notify();
            }
        }
    }

    /// The parts that have ended since the previous call.
    pub(super) fn take_new_ends(&mut self) -> Vec<(OrderId, End)> {
        std::mem::take(&mut self.new_ends)
    }

    /// Takes the next action in one order, and returns the part's progress.
    fn step(
        &mut self,
        round: &Round<'_>,
        recorded: &Ledger,
        mut run: Option<Run>,
        declared: &mut Vec<DeclaredPart>,
    ) -> Progress {
        let (fleet, id) = (self.fleet, recorded.id);
        let mut ledger = orders::with_unrecorded_ends(fleet, recorded);
        let (Some(role), Some(author)) = (ledger.role(round.name), round.mesh.member_named(&ledger.author))
        else {
            // The mesh follows the roster with a short delay, so this is not a denial.
            self.is_undecided |= run.is_some() && !round.is_caught_up;
            return Progress::default();
        };
        let is_revert = ledger.order.reverted().is_some();
        if is_revert && role == Role::Source {
            return Progress { phase: Phase::Running, ..Progress::default() };
        }
        let access = orders::access(fleet, author, Some(id), &ledger.order, role);
        if matches!(access, Err(AccessError::DataSet(_))) && !round.is_caught_up {
            // The data set's record may not have been read yet.
            self.is_undecided |= run.is_some();
            return Progress::default();
        }
        let mut observation = Observation { now_ms: round.now_ms, ..Observation::default() };
        // A part that never starts must expire too, or the order would keep its slot at every participant.
        if run.is_none()
            && let Some(since) = self.held_since
        {
            let age_ms = round.now_ms.saturating_sub(ledger.order.created_ms);
            observation.stalled_ms = age_ms.min(round.now.duration_since(since).as_millis() as u64);
        }
        if let Some(run) = &mut run {
            run.handle_status(fleet.swarms.status(ledger.swarm_key()), round.now);
            if std::mem::replace(&mut run.terms, ledger.terms) != ledger.terms {
                orders::audit(fleet, Some(id), &ledger.author, 200, &describe_terms(&ledger));
            }
            while let Some(partner) = run.poll_banned() {
                let detail =
                    format!("{partner} served a piece that failed verification, and is no longer used");
                orders::audit(fleet, Some(id), &ledger.author, 502, &detail);
            }
            if role == Role::Receiver && orders::source_upgrade(fleet, &ledger).is_some() {
                run.handle_outdated_source(round.now);
            }
            observation = run.observe(round.now, round.now_ms);
        }
        observation.denial = access.as_ref().err().map(AccessError::to_string);
        observation.clearance = round.clearance(&ledger);
        let assigned = ledger.release_path().and_then(|path| round.assigned.get(&path));
        observation.replaced_by = assigned
            .filter(|it| it.spared != Some(id))
            .and_then(|it| it.target)
            .max(lost_release(fleet, &ledger))
            .filter(|target| *target > id && role == Role::Receiver);
        let is_receiving = role == Role::Receiver && !ledger.ends.contains_key(round.name);
        let may_wait = is_receiving && !fleet.orders.book().own.switches.contains_key(&id);
        let hold = if may_wait { releases::known_hold(fleet, &ledger) } else { Hold::None };
        // A receiver may work in the current tree, so a held part does not even load. A started one keeps its partial
        // files until the hold is certain.
        if matches!(hold, Hold::At(_)) || (hold == Hold::Unknown && run.is_none()) {
            observation.clearance = Clearance::Undecided;
        }
        if is_receiving && let Some(run) = &mut run {
            observation.result = run.arrival.advance(fleet, &ledger, round.name, assigned, &observation);
            observation.is_ready = run.arrival.is_ready();
            let is_permitted = observation.denial.is_none() && observation.clearance == Clearance::Granted;
            if observation.is_disk_full && is_permitted && !run.has_tried_return {
                run.has_tried_return = releases::return_without_space(fleet, &ledger, assigned);
            }
        } else if let Some(run) = &mut run {
            run.arrival.handle_known_end(fleet, id);
        }
        let mut action = next_action(&ledger, round.name, &observation);
        if is_receiving && run.as_ref().is_some_and(|run| run.arrival.is_running()) {
            action = Action::Run;
        }
        let has_served =
            role == Role::Source && matches!(&action, Action::End(end) if end.outcome == Outcome::Done);
        if has_served && run.as_mut().is_some_and(|run| !run.has_final_counters(round.now)) {
            action = Action::Run;
        }
        if let Action::End(end) = action {
            let end = match &run {
                Some(run) => run.complete(&ledger, *end),
                None => *end,
            };
            orders::audit_end(fleet, &ledger, &end);
            let end = orders::details::withhold_end(fleet, &ledger, end);
            ledger.add_end(round.name, end.clone());
            self.new_ends.push((id, end.clone()));
            fleet.orders.book_mut().own.finish(id, end);
            fleet.orders.notify();
            action = next_action(&ledger, round.name, &observation);
        }
        let mut progress = run.as_ref().map(|run| run.progress(&ledger, round.now)).unwrap_or_default();
        progress.end = ledger.ends.get(round.name).cloned();
        if is_receiving && action == Action::Run && run.is_some() && observation.result.is_none() {
            let stalled = Duration::from_millis(observation.stalled_ms);
            // Before the first arrival, a stall may only mean that the source is still hashing. Only a release
            // outlasts its source.
            let can_starve = ledger.delivered.is_some() && ledger.order.is_atomic();
            let obstacle =
                || run.as_ref()?.obstacle(fleet, &ledger, if can_starve { stalled } else { Duration::ZERO });
            let wait = if progress.is_switching {
                None
            } else if progress.is_ready {
                // A switch needs the journal.
                fleet.orders.book().store_error.clone().map(|it| Cause::new(it.cause, it.message))
            } else {
                orders::route_error(fleet, &ledger, stalled).or_else(obstacle)
            };
            progress.route_error_kind = wait.as_ref().map(|wait| wait.kind.name().to_owned());
            progress.route_error = wait.map(|wait| wait.reason);
        }
        // Until one receiver has the tree, the order cannot progress without its source, which may be unmounted.
        let is_only_supplier = role == Role::Source && ledger.delivered.is_none();
        if is_only_supplier && observation.result.is_none() {
            let wait = run.as_ref().and_then(|run| run.obstacle(fleet, &ledger, Duration::ZERO));
            progress.route_error_kind = wait.as_ref().map(|wait| wait.kind.name().to_owned());
            progress.route_error = wait.map(|wait| wait.reason);
        }
        // The orders of the author that holds the site leave it out. Those of others must not wait for it in a wave.
        if is_receiving && assigned.is_some_and(|it| it.is_held && it.target != Some(id)) {
            progress.route_error_kind = Some(CauseKind::Paused.name().to_owned());
            progress.route_error = Some("an operator holds it on its present tree".to_owned());
        }
        if action == Action::Wait {
            // A part that has started is left out too. It must examine the files that the earlier order leaves.
            fleet.orders.book_mut().own.started.remove(&id);
            if observation.denial.is_some() {
                return Progress { phase: Phase::Queued, refusal: observation.denial, ..Progress::default() };
            }
            if let Hold::At(path) = hold {
                return Progress {
                    route_error: Some(releases::describe_hold(&path)),
                    route_error_kind: Some(CauseKind::Paused.name().to_owned()),
                    ..Progress::default()
                };
            }
            self.has_waiting_part = true;
            let Clearance::After(earlier) = observation.clearance else { return Progress::default() };
            return Progress { phase: Phase::Queued, waits_for: Some(earlier), ..Progress::default() };
        }
        if action == Action::Forward && ledger.state().is_final() {
            self.kept_parts += 1;
            if self.kept_parts > KEPT_PARTS_MAX {
                action = Action::Stop;
            }
        }
        let (Action::Run | Action::Pause | Action::Forward, Ok(access)) = (action, access) else {
            fleet.orders.book_mut().own.started.remove(&id);
            return progress;
        };
        // Later orders must leave a slot for a waiting part, because their receivers elsewhere may wait for its order.
        let slots = PARTS_MAX - usize::from(self.has_waiting_part);
        if run.is_none() && (round.is_held || declared.len() >= slots) {
            return Progress { phase: if round.is_held { Phase::Held } else { Phase::Queued }, ..progress };
        }
        let mut run = run.unwrap_or_else(|| {
            fleet.orders.book_mut().own.started.insert(id);
            orders::audit(fleet, Some(id), &ledger.author, 202, &describe_part(&ledger, role));
            Run::new(role, ledger.terms, round.now)
        });
        if ledger.state() == State::Paused {
            run.handle_pause(round.now);
        }
        if !is_revert {
            let base = run.base.get_or_init(|| base_path(&ledger, &fleet.orders.all()));
            let versions =
                orders::part_versions(round.mesh, author, &ledger.order, role, base.as_deref(), &access);
            let part = Declaration {
                fleet,
                mesh: round.mesh,
                name: round.name,
                ledger: &ledger,
                role,
                is_held: round.is_held,
            }
            .part(access, versions);
            let part = part.map(|part| DeclaredPart { attempt: run.attempt, ..part });
            declared
                .extend(part.map(|part| run.standby.adapt(fleet, &ledger, round.name, &observation, part)));
        }
        progress.bytes_sent = run.standby.total_sent(progress.bytes_sent);
        self.runs.insert(id, run);
        progress
    }
}

impl Round<'_> {
    fn clearance(&self, ledger: &Ledger) -> Clearance {
        if !ledger.order.is_atomic() || !ledger.is_in_force() {
            return clearance(&self.claims, ledger.id);
        }
        // A desired release applies whatever later orders have written. A later release replaces it by another rule.
        let unfinished: Vec<Claim> =
            self.claims.iter().filter(|claim| claim.stage != Stage::Done).cloned().collect();
        clearance(&unfinished, ledger.id)
    }
}

/// The release that this node runs at an order's destination, if a restore of the cluster has lost it.
fn lost_release(fleet: &Fleet, ledger: &Ledger) -> Option<OrderId> {
    let path = ledger.release_path()?;
    let id = fleet.orders.book().own.trees.get(&path)?.runs.as_ref()?.order;
    fleet.orders.releases().is_lost(id).then_some(id)
}

/// The reopened orders whose parts cannot start yet. The end must be gone from the records, and the dataplane must have
/// deleted the finished part.
fn still_reopened(fleet: &Fleet) -> BTreeSet<OrderId> {
    let book = &mut *fleet.orders.book_mut();
    book.reopened.retain(|id, since| {
        let is_pending = |ledger: &Arc<Ledger>| {
            ledger.keeps_parts()
                && (ledger.ends.contains_key(&book.name) || fleet.elapsed(*since) < super::TICK)
        };
        book.ledgers.get(id).is_some_and(is_pending)
    });
    book.reopened.keys().copied().collect()
}

impl Drop for Parts<'_> {
    /// The facts would otherwise reach the next cluster that this node joins.
    fn drop(&mut self) {
        self.published.keys().for_each(|id| orders::retract_progress(self.fleet, *id));
    }
}

fn describe_part(ledger: &Ledger, role: Role) -> String {
    let order = &ledger.order;
    let place = |location: &Location| location.path().unwrap_or("the pool").to_owned();
    let (from, into, sources) = (place(&order.from), place(&order.into), order.sources.join(","));
    match role {
        Role::Source => format!("part started: send {from} to {}", order.receivers.join(", ")),
        Role::Receiver if order.merge().delete => {
            format!("part started: receive {sources}:{from} into {into}, with deletion")
        }
        Role::Receiver => format!("part started: receive {sources}:{from} into {into}"),
    }
}

fn describe_terms(ledger: &Ledger) -> String {
    let terms = ledger.terms;
    let deadline = terms
        .deadline_ms
        .map_or_else(|| "none".to_owned(), |ms| dwcp_api::Timestamp::from_unix_ms(ms).to_string());
    let priority = format!("{:?}", terms.priority).to_lowercase();
    match terms.intent {
        Intent::Run => format!("terms changed: running, priority {priority}, deadline {deadline}"),
        Intent::Pause => format!("terms changed: paused, priority {priority}, deadline {deadline}"),
        Intent::Cancel => "terms changed: cancelled".to_owned(),
    }
}

/// A fact stays this long after its order has ended, so that members whose records lag still see the end.
const FACT_LINGER: Duration = Duration::from_secs(10);
