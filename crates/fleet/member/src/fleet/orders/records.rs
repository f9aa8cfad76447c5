//! Reads the order records into the book, and tells whether the records can be trusted to be current.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use dwcp_cluster::{Record, Records, Roster, WriteError};
use dwcp_orchestration::order::{
    Ledgers, Membership, ORDERS, PARTS, RawRecord, Rejected, SIGNATURE_DOMAIN, read_ledgers,
};
use dwcp_orchestration::release::{self, Catalog, Stored};

use super::audit::audit;
use super::error::OrderError;
use crate::fleet::Fleet;
use crate::fleet::state::orders::Book;
use crate::ports::LocalMember;

/// Reads the records if they have changed. Returns false if the member has not caught up since its start, because they
/// may then be older than the journal.
pub(crate) fn refresh(fleet: &Fleet, local: &LocalMember) -> bool {
    let records = local.records();
    let roster = local.roster();
    let is_ready = local.is_caught_up() && fleet.orders.book().cluster == Some(roster.cluster);
    if !is_ready {
        return false;
    }
    let Some(name) = roster.by_replica(local.me).map(|member| member.name.clone()) else {
        return false;
    };
    if is_read(&fleet.orders.book(), &records, &roster) {
        return true;
    }
    let previous = fleet.orders.all();
    let Reading { records, releases, rejected } =
        read(Records::clone(&records), &roster, &previous, &fleet.orders.releases(), fleet.now().unix_ms);
    super::troubles::count_recorded_ends(fleet, &name, &previous, releases.ledgers());
    let known = {
        let mut book = fleet.orders.book_mut();
        book.name = name;
        book.roster = roster;
        book.replace_ledgers(releases.ledgers().clone());
        book.replace_releases(releases, records);
        std::mem::replace(&mut book.rejected, rejected.clone())
    };
    let newest = known.last().map_or(0, |rejected| rejected.id);
    for Rejected { id, author, reason } in rejected.iter().filter(|it| it.id > newest).take(AUDITS_MAX) {
        tracing::warn!(component = "fleet", order = id, author, %reason, "ignoring an invalid order");
        audit(fleet, Some(*id), author, 422, &format!("ignored: {reason}"));
    }
    fleet.orders.notify();
    true
}

fn is_read(book: &Book, records: &Records, roster: &Arc<Roster>) -> bool {
    // A non-voter's excerpt can gain or lose records without a write, so the table's version is not enough.
    let is_unchanged = |table| {
        let versions = |record: &Record| (record.serial, record.version);
        book.records.table(table).map(versions).eq(records.table(table).map(versions))
    };
    Arc::ptr_eq(&book.roster, roster) && [ORDERS, PARTS, release::TABLE].into_iter().all(is_unchanged)
}

/// What one state of the records contains.
struct Reading {
    records: Records,
    /// It has the ledgers too.
    releases: Catalog,
    rejected: Vec<Rejected>,
}

fn read(records: Records, roster: &Roster, previous: &Ledgers, earlier: &Catalog, now_ms: u64) -> Reading {
    let names = roster.members.iter().map(|member| (member.fingerprint, member.name.as_str())).collect();
    let table = |table| records.table(table).map(|record| raw(record, &names)).collect::<Vec<_>>();
    let members = Members::of(roster);
    let (ledgers, rejected) = read_ledgers(&table(ORDERS), &table(PARTS), &members, previous);
    let releases = earlier.read(Stored::decode(&table(release::TABLE)), ledgers, previous, &members, now_ms);
    Reading { records, releases, rejected }
}

fn raw<'a>(record: &'a Record, names: &BTreeMap<[u8; 32], &'a str>) -> RawRecord<'a> {
    RawRecord {
        owner: names.get(&record.owner).copied().unwrap_or_default(),
        key: &record.key,
        serial: record.serial,
        is_by_owner_key: record.by_owner_key,
        value: &record.value,
    }
}

/// A roster, as the rules of orders see it.
pub(crate) struct Members<'a> {
    roster: &'a Roster,
    names: BTreeSet<&'a str>,
}

impl<'a> Members<'a> {
    pub(crate) fn of(roster: &'a Roster) -> Self {
        Self { roster, names: roster.members.iter().map(|member| member.name.as_str()).collect() }
    }
}

impl Membership for Members<'_> {
    fn is_member(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    fn is_partial(&self) -> bool {
        self.roster.is_partial
    }

    fn selected(&self, selector: &str) -> Vec<String> {
        selected(self.roster, selector).into_iter().collect()
    }

    fn is_signed_by_owner(&self, bytes: &[u8], signature: &[u8; 64]) -> bool {
        self.roster.is_signed_by_owner(SIGNATURE_DOMAIN, bytes, signature)
    }
}

/// The names of the members that a selector matches; none if it is malformed.
pub(crate) fn selected(roster: &Roster, selector: &str) -> BTreeSet<String> {
    let Ok(selector) = selector.parse::<dwcp_config::MemberSelector>() else { return BTreeSet::new() };
    let selected =
        roster.members.iter().filter(|it| selector.matches(&it.name, &it.site, &it.region, &it.labels));
    selected.map(|member| member.name.clone()).collect()
}

/// Whether the member has caught up, and the cluster can decide commands.
pub(crate) fn has_quorum(local: &LocalMember) -> bool {
    local.is_caught_up() && !local.replica.is_failing() && local.replica.missing_quorum().is_none()
}

/// This node's member, if it can write records. It waits briefly for a member that has just started.
pub(crate) async fn writable_member(fleet: &Fleet) -> Result<Rc<LocalMember>, OrderError> {
    let local = fleet.cluster.member()?;
    let caught_up = async {
        local.watch_state().until(|| local.is_caught_up()).await;
        fleet.orders.opened(local.roster().cluster).await;
    };
    let is_caught_up = fleet.runtime.timeout(CATCH_UP_TIMEOUT, caught_up).await.is_ok();
    if let Some(trouble) = &fleet.orders.book().journal_error {
        return Err(OrderError::Unavailable(trouble.message.clone()));
    }
    if let Some(finding) = local.replica.outdated() {
        return Err(OrderError::Unavailable(format!("{}; {}", finding.detail, finding.fix)));
    }
    if let Some(reason) = local.replica.missing_quorum() {
        return Err(OrderError::Unavailable(WriteError::NoQuorum(reason).to_string()));
    }
    if !is_caught_up || !refresh(fleet, &local) {
        return Err(OrderError::Unavailable(
            "this member is still catching up with the cluster; retry".into(),
        ));
    }
    Ok(local)
}

/// Limits the entries that one member's invalid records can add to the audit log at a time.
const AUDITS_MAX: usize = 8;
const CATCH_UP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
