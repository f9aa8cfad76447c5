//! What an author writes to the cluster: a record, together with the terms of the orders that carry its releases.
use super::assignment::is_trusted;
use super::catalog::{Catalog, Group, Origin};
use super::machine::Event;
use super::record::Record;
use super::selector::{canonical, lists_names};
use crate::order::{Change, Intent, Ledger, Order, OrderId, Terms, Wave};

/// One atomic write.
#[derive(Debug, Clone)]
pub struct Update {
    /// The new record.
    pub record: Record,
    /// The new terms of the author's orders.
    pub changes: Vec<(OrderId, Change)>,
}

impl Catalog {
    /// The write that stores `record`. It cancels the orders that the record no longer needs.
    pub fn update(&self, author: &str, mut record: Record) -> Update {
        let mut changes = Vec::new();
        for ledger in self.orders_of(author, &record) {
            let mut terms = ledger.terms;
            if let Some(candidate) = record.candidate.as_mut().filter(|it| it.release.id == ledger.id) {
                candidate.published = candidate.as_terms(ledger);
                terms.wave = candidate.published;
            } else if record.stable.as_ref().is_some_and(|stable| stable.id == ledger.id) {
                terms.wave = Wave { step: ledger.order.waves().steps.len() as u8, ..terms.wave };
                // The watch would send the aborted tree again.
                terms.is_unwatched |= ledger.order.watched().is_some() && record.aborted().is_some();
            } else {
                terms.intent = Intent::Cancel;
            }
            changes.extend((terms != ledger.terms).then(|| change(ledger, terms)));
        }
        Update { record, changes }
    }

    /// The write that accompanies a new order, if that is a standing release.
    pub fn submission(&self, author: &str, order: &Order, now_ms: u64) -> Option<Update> {
        if !order.is_atomic() {
            return None;
        }
        let empty = Record::new(order.arrival_path()?, order.selector()?);
        let own = self.group(author, &empty);
        let Some(undone) = order.undone() else {
            // A site that was held must not switch only because the hub was replaced.
            let departed = self.group("", &empty).map(|group| &group.record);
            let holds = departed.map(|record| record.holds.clone()).unwrap_or_default();
            let waves_held_at_ms = departed.is_some_and(Record::are_waves_held).then_some(now_ms);
            let mut record =
                own.map_or(Record { holds, waves_held_at_ms, ..empty }, |group| group.record.clone());
            record.note(Event::Supersede, now_ms);
            return Some(self.update(author, record));
        };
        // A member that rolls back the release of another one takes over its record.
        let is_undone = |it: &&Group| {
            it.record.key() == empty.key() && it.record.active().any(|release| release.id == undone)
        };
        let former = self.order(undone).map(|ledger| ledger.author.as_str());
        let is_rightful = |it: &&Group| it.author.is_empty() || Some(it.author.as_str()) == former;
        let taken_over = self.active_at(&empty.path).filter(is_rightful).find(is_undone);
        let base = own.filter(is_undone).or(taken_over).or(own);
        let mut record = base.map_or(empty.clone(), |group| group.record.clone());
        if record.releases().all(|release| release.id != undone) {
            record.note(Event::Restart, now_ms);
        }
        // The numbers of another member's record are not trusted, and the new order must follow `last_order`.
        if taken_over.is_some() {
            record.last_order = own.map_or(0, |group| group.record.last_order).max(undone);
            record.history.retain(|release| release.id <= record.last_order);
            record.candidate.take_if(|candidate| candidate.release.id > record.last_order);
            record.stable.take_if(|stable| stable.id > record.last_order);
        }
        let cancel = |ledger: &Ledger| change(ledger, Terms { intent: Intent::Cancel, ..ledger.terms });
        let changes = self.orders_of(author, &record).into_iter().map(cancel).collect();
        Some(Update { record, changes })
    }

    /// The order of the author's candidate, if `order` asks for the same again and its source has the same stamp. A new
    /// candidate would start with the first wave, and so send the sites of the later ones back to the stable release.
    pub fn repeated_candidate(&self, author: &str, order: &Order, stamp: u64) -> Option<OrderId> {
        let (group, ledger) = self.repeated(author, order)?;
        let candidate = group.record.candidate.as_ref()?;
        (candidate.stamp == Some(stamp) && candidate.halt.is_none()).then_some(ledger.id)
    }

    /// The order of the author's stable release, if there is no candidate and `order` asks for the same again. The record
    /// has no stamp for a stable release, so the caller must check that the source is unchanged.
    pub fn repeated_stable(&self, author: &str, order: &Order) -> Option<&Ledger> {
        let (group, ledger) = self.repeated(author, order)?;
        group.record.candidate.is_none().then_some(ledger)
    }

    /// The author's desired release at the destination of `order`, if it fulfils that order.
    fn repeated(&self, author: &str, order: &Order) -> Option<(&Group, &Ledger)> {
        let path = order.arrival_path()?;
        let group = self.group(author, &Record::new(path.clone(), order.selector()?))?;
        let ledger = self.carrier(group, group.record.desired()?)?;
        // Only a new order takes sites back from a later release of another selector.
        let is_latest = self.orders_at(&path, ledger.id).next().is_none();
        (is_latest && ledger.fulfils(order)).then_some((group, ledger))
    }

    /// The record of a group after the author's housekeeping. `is_member` tells whether a name is in the roster.
    pub fn maintained(&self, group: &Group, is_member: impl Fn(&str) -> bool, now_ms: u64) -> Record {
        let mut record = group.record.clone();
        // A new machine with the name of a removed one must get a tree.
        let removed = record.holds.keys().filter(|site| !is_member(site)).cloned().collect();
        record.note(Event::Unhold(&removed), now_ms);
        if let Some(id) = self.spent_rollback(group) {
            record.note(Event::Cancelled(id), now_ms);
        }
        record
    }

    /// A rollback of named sites that all have a later release. No command repeats its selector, so it would stay in force.
    fn spent_rollback(&self, group: &Group) -> Option<OrderId> {
        let record = &group.record;
        let stable = record.stable.as_ref().filter(|it| it.order.restored().is_some())?;
        let has_moved_on = |site: &String| {
            self.offers(&record.path, site).iter().any(|offer| {
                let is_settled = offer.group.origin != Origin::Once
                    || offer.carrier.is_some_and(|it| it.has_arrived_at(site));
                offer.release.precedence > stable.id
                    && offer.candidate.is_none()
                    && is_settled
                    && is_trusted(offer, &group.author, site)
            })
        };
        let is_spent = lists_names(&record.selector) && record.holds.is_empty() && !group.sites.is_empty();
        (is_spent && group.sites.iter().all(has_moved_on)).then_some(stable.id)
    }

    /// The author's orders in force for the path and the selector of a record.
    fn orders_of(&self, author: &str, record: &Record) -> Vec<&Ledger> {
        let is_own = |ledger: &&Ledger| {
            ledger.author == author
                && ledger.is_in_force()
                && ledger.release_path().as_ref() == Some(&record.path)
                && ledger.order.selector().map(canonical).as_ref() == Some(&record.selector)
        };
        self.ledgers().values().map(AsRef::as_ref).filter(is_own).collect()
    }
}

fn change(ledger: &Ledger, terms: Terms) -> (OrderId, Change) {
    (ledger.id, Change::new(ledger.revision.saturating_add(1), terms))
}
