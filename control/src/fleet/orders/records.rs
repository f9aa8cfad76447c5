//! Reads the order records into `app.orders`, and tells whether the records can be trusted to be current.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_cluster::{ClusterHealth, LocalMember, Record, Records, Roster, SubmitError, WriteError};
use dwcp_orchestration::order::{
    Ledgers, Membership, ORDERS, PARTS, RawRecord, Rejected, SIGNATURE_DOMAIN, read_ledgers,
};
use dwcp_orchestration::release::{self, Catalog, Stored};

use super::audit::audit;
use super::error::OrderError;
use crate::fleet::Fleet;

/// Reads the records, unless the member has not caught up since its start. They may then be older than the journal.
/// Returns whether it read them.
pub(crate) async fn refresh(fleet: &Fleet, local: &LocalMember) -> bool {
    let _reading = fleet.orders.reading.lock().await;
    let (name, Reading { records, releases, rejected }) = loop {
        let (records, roster) = (local.records(), local.roster());
        let name = roster.by_replica(local.me).map(|member| member.name.clone());
        let Some(name) = name.filter(|_| records.is_caught_up() && roster.is_caught_up) else { return false };
        let (previous, members) = (fleet.orders.all(), Arc::clone(&roster));
        let earlier = fleet.orders.releases();
        let now_ms = fleet.node.now().unix_ms;
        let reading = tokio::task::spawn_blocking(move || {
            read(Records::clone(&records), &members, &previous, &earlier, now_ms)
        });
        let Ok(reading) = reading.await else { return false };
        // The member publishes its roster after its records. With an older roster, a new member's part would fail.
        if Arc::ptr_eq(&roster, &local.roster()) {
            break (name, reading);
        }
    };
    super::troubles::count_recorded_ends(fleet, &name, &fleet.orders.all(), releases.ledgers());
    let known = {
        let mut book = fleet.orders.lock();
        book.name = name;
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
    let members = Members { roster, names: names.values().copied().collect() };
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

struct Members<'a> {
    roster: &'a Roster,
    names: BTreeSet<&'a str>,
}

impl Membership for Members<'_> {
    fn is_member(&self, name: &str) -> bool {
        self.names.contains(name)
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
pub(crate) fn has_quorum(fleet: &Fleet, local: &LocalMember) -> bool {
    let is_failing = matches!(fleet.cluster.health(), Some(ClusterHealth::Failing(_)));
    local.records().is_caught_up() && !is_failing && missing_quorum(local).is_none()
}

/// Why this member cannot reach a quorum, if that is so.
fn missing_quorum(local: &LocalMember) -> Option<String> {
    match local.timeout_error() {
        SubmitError::NoQuorum { needed, voters, missing, .. } => Some(format!(
            "the cluster has no quorum: {needed} of {voters} members must respond. Unreachable: {missing}"
        )),
        SubmitError::Removed => Some(SubmitError::Removed.to_string()),
        SubmitError::Timeout | SubmitError::Busy | SubmitError::TooLarge => None,
    }
}

/// This node's member, if it can write records. It waits briefly for a member that has just started.
pub(crate) async fn writable_member(fleet: &Fleet) -> Result<Arc<LocalMember>, OrderError> {
    let local = fleet.cluster.member()?;
    let mut records = local.watch_records();
    let mut roster = local.watch_roster();
    // The member publishes its roster after its records.
    let caught_up = async {
        let has_records = records.wait_for(|records| records.is_caught_up()).await.is_ok();
        has_records && roster.wait_for(|roster| roster.is_caught_up).await.is_ok()
    };
    let is_caught_up = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up).await == Ok(true);
    if let Some(finding) = local.outdated() {
        return Err(OrderError::Unavailable(format!("{}; {}", finding.detail, finding.fix)));
    }
    if let Some(reason) = missing_quorum(&local) {
        return Err(OrderError::Unavailable(WriteError::NoQuorum(reason).to_string()));
    }
    if !is_caught_up || !refresh(fleet, &local).await {
        return Err(OrderError::Unavailable(
            "this member is still catching up with the cluster; retry".into(),
        ));
    }
    Ok(local)
}

/// Limits the entries that one member's invalid records can add to the audit log at a time.
const AUDITS_MAX: usize = 8;
const CATCH_UP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);
