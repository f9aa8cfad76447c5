//! Keeps the records of this node's releases: advances their waves, and aborts a halted candidate if it asks for that.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dwcp_cluster::{Condition, RecordId, RecordWrite, WRITE_OPERATIONS_MAX, WriteError};
use dwcp_orchestration::order::{Intent, OrderId};
use dwcp_orchestration::release::{Candidate, Event, Group, Origin, Pause, Record, TABLE, Tick, Trees};
use dwcp_outcome::CauseKind;

use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::fleet::releases::{self, Operator, Presences, Snapshot};
use crate::ports::LocalMember;
use crate::ports::Work;
use crate::runtime::Task;

pub(super) async fn run(fleet: &Rc<Fleet>, local: &Rc<LocalMember>) {
    let mut changed = fleet.orders.watch();
    let mut observers = BTreeMap::<OrderId, Observer>::new();
    loop {
        changed.mark_seen();
        let has_quorum = fleet.orders.book().stale_since.is_none();
        let snapshot = Snapshot::recorded(fleet);
        let mut previous = std::mem::take(&mut observers);
        // Storing a derived record is the migration of a release that an older version has submitted.
        let is_kept = |it: &&Group| {
            it.origin == Origin::Stored || (it.origin == Origin::Derived && it.record.desired().is_some())
        };
        let own = snapshot.catalog.groups().iter().filter(|it| has_quorum && it.author == snapshot.name);
        let own: Vec<&Group> = own.filter(is_kept).collect();
        for &group in &own {
            let author = Author { fleet, local, snapshot: &snapshot, group };
            let id = group.record.candidate.as_ref().map(|candidate| candidate.release.id);
            let observer = id.map(|id| {
                observers
                    .entry(id)
                    .or_insert(previous.remove(&id).unwrap_or_else(|| Observer::new(fleet.now().instant)))
            });
            author.step(observer).await;
        }
        if let Some(write) = oldest_ended(local, &snapshot, &own) {
            store(fleet, local, write).await;
        }
        let pause_ends = own.iter().filter_map(|group| group.record.candidate.as_ref()?.pause_end_ms());
        let pause_ms = pause_ends.filter_map(|end_ms| end_ms.checked_sub(fleet.now().unix_ms)).min();
        tokio::select! {
            biased;
            () = changed.changed() => {}
            () = fleet.runtime.sleep(Duration::from_millis(pause_ms.unwrap_or(0) + 1)), if pause_ms.is_some() => {}
            () = fleet.runtime.tick(super::TICK) => {}
        }
    }
}

/// This node's work on one record.
struct Author<'a> {
    fleet: &'a Rc<Fleet>,
    local: &'a Rc<LocalMember>,
    snapshot: &'a Snapshot,
    group: &'a Group,
}

/// What the author remembers about a candidate. It starts again if control restarts or loses the quorum.
struct Observer {
    since: Instant,
    /// The running round of calls to the sites, if any.
    calls: Option<Task<Confirmation>>,
    call_at: Instant,
    call_delay: Duration,
    abort_at: Instant,
}

/// The sites that have confirmed the release, and the pause that had ended before they were asked.
struct Confirmation {
    pause: Option<Pause>,
    /// The milliseconds for which each site has run the release.
    sites: BTreeMap<String, u64>,
}

impl Observer {
    fn new(now: Instant) -> Self {
        Self { since: now, calls: None, call_at: now, call_delay: super::TICK, abort_at: now }
    }
}

impl Author<'_> {
    async fn step(&self, mut observer: Option<&mut Observer>) {
        let Snapshot { catalog, name, now_ms, .. } = self.snapshot;
        let roster = self.local.roster();
        let mut record = catalog.maintained(self.group, |site| roster.by_name(site).is_some(), *now_ms);
        let candidate = self.group.record.candidate.as_ref();
        if let Some((candidate, observer)) = candidate.zip(observer.as_deref_mut()) {
            self.observe(candidate, observer, &mut record);
        }
        let update = catalog.update(name, record);
        if let Some(mut write) = self.snapshot.write_of(self.local, &update) {
            write.conditions.extend(self.places_given_up(&update.record));
            if store(self.fleet, self.local, write).await {
                self.audit(&update.record);
            }
        } else if let Some((candidate, observer)) = candidate.filter(|it| it.needs_abort()).zip(observer) {
            self.abort(candidate, observer).await;
        }
    }

    fn observe(&self, candidate: &Candidate, observer: &mut Observer, record: &mut Record) {
        let fleet = self.fleet;
        let Snapshot { catalog, now_ms, .. } = self.snapshot;
        let id = candidate.release.id;
        let presences = Presences::read(self.fleet, id, fleet.elapsed(observer.since));
        let sites = catalog.evidence(self.group, |site| presences.of(site));
        let has_pause_ended = candidate.pause_end_ms().is_some_and(|end_ms| *now_ms >= end_ms);
        let pause = if has_pause_ended { candidate.pause } else { None };
        // Each answer is used once, so that it is fresh.
        let answers = observer.calls.as_mut().and_then(Task::try_take).filter(|it| it.pause == pause);
        let answers = answers.map(|it| it.sites).unwrap_or_default();
        let confirmed_ms = answers.values().copied().min().unwrap_or(u64::MAX);
        let confirmed = answers.into_keys().collect();
        let is_paused = catalog.order(id).is_some_and(|ledger| ledger.terms.intent == Intent::Pause);
        // Only a record without a candidate refuses a tick.
        let _has_ended = record.apply(
            Event::Tick(Tick { sites: &sites, confirmed: &confirmed, confirmed_ms, is_paused }),
            *now_ms,
        );

        let is_unchanged = record.candidate.as_ref() == Some(candidate);
        let witnesses: Vec<String> =
            candidate.witnesses(&sites, *now_ms).into_iter().map(str::to_owned).collect();
        if !is_unchanged || witnesses.is_empty() {
            observer.call_at = fleet.now().instant;
            observer.call_delay = super::TICK;
        } else if observer.calls.as_ref().is_none_or(Task::is_finished)
            && fleet.now().instant >= observer.call_at
        {
            observer.call_at = fleet.now().instant + observer.call_delay;
            observer.call_delay = (observer.call_delay * 2).min(RETRY_DELAY_MAX);
            let calls = releases::confirm(Rc::clone(self.fleet), Rc::clone(self.local), id, witnesses);
            let own = Rc::clone(fleet);
            observer.calls = Some(fleet.runtime.spawn(async move {
                let sites = calls.await;
                own.orders.notify();
                Confirmation { pause, sites }
            }));
        }
    }

    /// The conditions that the sites which lose their places in the wave have not announced their switches meanwhile.
    fn places_given_up(&self, record: &Record) -> Vec<Condition> {
        let Some((before, after)) = self.group.record.candidate.as_ref().zip(record.candidate.as_ref())
        else {
            return Vec::new();
        };
        let key = Trees { path: record.path.clone(), ..Trees::default() }.key();
        let roster = self.local.roster();
        let removed = roster
            .members
            .iter()
            .filter(|it| before.admits(&it.name, false) && !after.admits(&it.name, false));
        let conditions: Vec<_> = removed
            .map(|site| self.snapshot.unchanged(&RecordId::new(TABLE, site.fingerprint, &key)))
            .collect();
        // One write cannot have a condition for each site of a large outage.
        if conditions.len() > WRITE_OPERATIONS_MAX / 2 {
            vec![self.snapshot.table_unchanged(TABLE)]
        } else {
            conditions
        }
    }

    async fn abort(&self, candidate: &Candidate, observer: &mut Observer) {
        let Self { fleet, snapshot, group, .. } = *self;
        let id = candidate.release.id;
        if fleet.now().instant < observer.abort_at {
            return;
        }
        let operator = Operator { name: "automatic rollback".to_owned(), owner_key: None };
        if group.record.stable.is_none() && !self.can_revert(candidate) {
            return;
        }
        // If another group has had an earlier release here, a revert would deliver that to every site of this one.
        let result = if group.record.stable.is_some() || snapshot.catalog.previous(group).is_some() {
            releases::abort(fleet, snapshot, group, &operator).await
        } else {
            // A first release stays halted if its sites have nothing to return to.
            match releases::revert(fleet, id, &operator).await {
                // They have all returned by themselves.
                Err(OrderError::Finished(_)) => releases::abort(fleet, snapshot, group, &operator).await,
                // The exchange has only cancelled the order, so the record does not say yet who has given it up.
                Ok(exchange) if !orders::is_in_force(fleet, id) => {
                    releases::note_abort(fleet, group, &operator).await.map(|()| Some(exchange))
                }
                result => result.map(Some),
            }
        };
        match result {
            Ok(order) => {
                orders::audit(fleet, order, &group.author, 201, &format!("automatic rollback of order {id}"))
            }
            Err(error) => {
                tracing::warn!(component = "fleet", order = id, %error, "cannot roll a halted release back");
                fleet.orders.book_mut().rollback_errors.insert(id, error.to_string());
            }
        }
        observer.abort_at = fleet.now().instant + RETRY_DELAY_MAX;
    }

    fn can_revert(&self, candidate: &Candidate) -> bool {
        let catalog = &self.snapshot.catalog;
        let id = candidate.release.id;
        let mut own = catalog.ledgers().values().filter(|it| it.author == self.group.author);
        // The release is still in force, so that attempt has failed at every site, and another would too.
        if let Some(failed) = own.find(|it| it.order.reverted().is_some_and(|it| it.id == id)) {
            self.fleet
                .orders
                .book_mut()
                .rollback_errors
                .insert(id, format!("see `dwcp orders show {}`", failed.id));
            return false;
        }
        // Only the ends tell which of the failed sites have returned by themselves.
        catalog
            .order(id)
            .is_some_and(|ledger| !ledger.active_receivers().any(|site| candidate.failed.contains(site)))
    }

    /// Records a wave, a halt or the end of a halt that no request has caused.
    fn audit(&self, record: &Record) {
        let Some(before) = self.snapshot.stored(self.local, record).and_then(|stored| stored.candidate)
        else {
            return;
        };
        let id = before.release.id;
        let detail = match record.candidate_of(id) {
            Some(Candidate { halt: Some(halt), .. }) if before.halt.is_none() => {
                format!(
                    "the release is halted because of {}",
                    Vec::from_iter(halt.sites.iter().cloned()).join(", ")
                )
            }
            Some(after) if after.wave > before.wave => format!("wave {} has passed", after.wave),
            Some(after) if after.halt.is_none() && before.halt.is_some() => "the halt is lifted".to_owned(),
            None if record.stable.as_ref().is_some_and(|stable| stable.id == id) => {
                "the release is stable".to_owned()
            }
            Some(_) | None => return,
        };
        orders::audit(self.fleet, Some(id), &self.group.author, 200, &detail);
    }
}

/// The write that deletes the oldest record without releases, if there are too many.
fn oldest_ended(local: &LocalMember, snapshot: &Snapshot, own: &[&Group]) -> Option<RecordWrite> {
    let ended = own.iter().map(|group| &group.record).filter(|record| record.desired().is_none());
    if ended.clone().count() <= ENDED_MAX {
        return None;
    }
    let oldest = ended.min_by_key(|record| record.last_order)?;
    let id = RecordId::new(TABLE, local.fingerprint(), oldest.key());
    Some(RecordWrite { conditions: vec![snapshot.unchanged(&id)], puts: Vec::new(), deletes: vec![id] })
}

/// Returns whether the write was applied.
async fn store(fleet: &Fleet, local: &LocalMember, write: RecordWrite) -> bool {
    let result = local.write_records(write).await;
    match &result {
        // After a conflict, the next round starts from the other request's record.
        Ok(_) | Err(WriteError::Conflict) => drop(orders::refresh(fleet, local)),
        Err(error) => {
            tracing::warn!(component = "fleet", %error, "cannot write the record of a release; retrying");
            if matches!(error, WriteError::Rejected(_)) {
                let message = format!("cannot write the record of a release: {error}");
                fleet.outbox.fail(Work::State.trouble(CauseKind::Busy, message));
            }
            fleet.runtime.sleep(super::TICK).await;
        }
    }
    result.is_ok()
}

const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
const ENDED_MAX: usize = 16;
