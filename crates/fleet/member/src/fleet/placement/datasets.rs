//! Fetches and removes data sets.
use std::rc::Rc;

use dwcp_api::ExtendedDatasetFetch;
use dwcp_cluster::{Condition, RecordId, RecordPut, RecordWrite};
use dwcp_orchestration::order::{
    Dataset, DatasetTask, Kind, Ledger, Location, Order, OrderId, Purpose, Terms,
};
use dwcp_orchestration::placement::{COPIES_MAX, DATASETS, DataSet, Entry, Node, Obstacle, View, hex};
use dwcp_outcome::text::clean;

use super::pool::own_pool;
use super::view::{set_of, view};
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::ports::LocalMember;

/// Submits an order that fetches a data set from all its holders to this node.
pub async fn fetch(
    fleet: &Rc<Fleet>,
    set: &DataSet,
    request: &ExtendedDatasetFetch,
) -> Result<OrderId, OrderError> {
    let local = orders::writable_member(fleet).await?;
    let view = view(fleet, &local);
    let node = fleet.orders.book().name.clone();
    view.check_fetch(set, [node.as_str()]).map_err(|denial| OrderError::Denied(vec![denial.to_string()]))?;
    let holders = view.fetch_sources(set, &node);
    // The sources are sorted, so none is reachable if the first is not.
    if !holders.first().is_some_and(|holder| view.nodes.get(*holder).is_some_and(Node::is_reachable)) {
        return Err(no_source(fleet, &view, set, &node));
    }
    let sources = holders.into_iter().take(2 * usize::from(COPIES_MAX)).map(str::to_owned).collect();
    let terms = Terms { priority: orders::priority(request.priority), ..Terms::default() };
    let task = DatasetTask::Fetch(orders::recorded_merge(request.options.delete, &request.safeguards)?);
    let order = Order {
        into: Location::Local(request.into.clone()),
        options: orders::recorded_options(Purpose::Fetch, &request.options, &request.sync)?,
        ..dataset_order(set, task, sources, vec![node], terms)
    };
    Ok(orders::submit(fleet, order, None).await?.id)
}

/// The error for a fetch when no other holder is reachable.
fn no_source(fleet: &Fleet, view: &View, set: &DataSet, node: &str) -> OrderError {
    let name = &set.rule.name;
    let mesh = fleet.host.mesh();
    if view.sources(set).contains(&node)
        && let Some(pool) = own_pool(&mesh)
    {
        return OrderError::Conflict(format!(
            "this node holds the only reachable copy of {name}; read it from {}",
            pool.path.join(set.rule.directory()).join("data").display()
        ));
    }
    let holders: Vec<&str> = set.copies.iter().map(|copy| copy.holder.as_str()).collect();
    let obstacle = if holders.is_empty() { None } else { view.fetch_obstacle(set, node, &holders) };
    let reason =
        obstacle.map(|obstacle| format!(" ({})", clean(obstacle.text.as_bytes()))).unwrap_or_default();
    OrderError::Unavailable(format!(
        "no reachable member has a copy of {name}{reason}; see `dwcp datasets show {name}`"
    ))
}

/// What keeps an unfinished fetch from completing; `None` if nothing does, or if the order is not such a fetch.
pub(crate) fn fetch_obstacle(fleet: &Fleet, ledger: &Ledger) -> Option<Obstacle> {
    if ledger.order.purpose() != Purpose::Fetch || ledger.state().is_final() {
        return None;
    }
    let local = fleet.cluster.member().ok()?;
    let view = view(fleet, &local);
    let set = set_of(&view.catalog, &ledger.order)?;
    let sources: Vec<&str> = ledger.active_sources().collect();
    let obstacle = view.fetch_obstacle(set, &ledger.author, &sources)?;
    Some(Obstacle { text: clean(obstacle.text.as_bytes()), ..obstacle })
}

/// Marks a data set as removed, as its author or with the owner key. Its holders then delete their copies.
pub async fn remove(fleet: &Fleet, set: &DataSet, owner_key: Option<&str>) -> Result<(), OrderError> {
    let local = orders::writable_member(fleet).await?;
    let removed_ms = Some(fleet.now().unix_ms);
    let entry = Entry {
        rule: set.rule.clone(),
        manifest: set.manifest.clone(),
        removed_ms,
        amendment: None,
        is_from_rescan: false,
    };
    replace_entry(fleet, &local, set, &entry, owner_key).await
}

/// Replaces a data set's entry as its author, or else with the owner key.
pub(super) async fn replace_entry(
    fleet: &Fleet,
    local: &LocalMember,
    set: &DataSet,
    entry: &Entry,
    owner_key: Option<&str>,
) -> Result<(), OrderError> {
    let is_removal = entry.removed_ms.is_some();
    // A change must not undo a concurrent removal or change. A removal applies whatever the entry has become.
    let conditions = if is_removal { Vec::new() } else { vec![entry_condition(set)] };
    let write = |owner| RecordWrite {
        conditions,
        puts: vec![put(DATASETS, owner, &set.id, entry)],
        deletes: Vec::new(),
    };
    if set.rule.author == hex(&local.fingerprint()) {
        return Ok(local.write_records(write(local.fingerprint())).await.map(drop)?);
    }
    let key = fleet.host.owner_key(owner_key).map_err(|error| {
        let there = set.author.as_ref().map(|author| format!("run the command on {author}, or ")).unwrap_or_default();
        let cause = if owner_key.is_some() { format!(" ({error})") } else { String::new() };
        let verb = if is_removal { "remove" } else { "change" };
        OrderError::Denied(vec![format!(
            "only the member that stored {} or the owner key can {verb} it: {there}add --owner-key FILE{cause}",
            set.rule.name
        )])
    })?;
    Ok(local.write_records_as_owner(&key, write(set.sponsor_fingerprint)).await.map(drop)?)
}

/// The condition that the data set's entry, and so its policy, is still the one in `set`.
pub(crate) fn entry_condition(set: &DataSet) -> Condition {
    Condition::Record { id: RecordId::new(DATASETS, set.sponsor_fingerprint, &set.id), version: set.version }
}

/// An order between pools for this data set.
pub(super) fn dataset_order(
    set: &DataSet,
    task: DatasetTask,
    sources: Vec<String>,
    mut receivers: Vec<String>,
    terms: Terms,
) -> Order {
    receivers.sort();
    let dataset = Dataset { name: set.rule.name.clone(), id: set.serial, manifest: set.manifest.clone() };
    Order {
        kind: Kind::DataSet(dataset, task),
        sources,
        from: Location::Pool,
        receivers,
        into: Location::Pool,
        options: Default::default(),
        bytes: set.rule.bytes,
        entries: set.rule.files,
        coded_thousandths: 1000,
        created_ms: 0,
        terms,
    }
}

/// This node's own record about a data set, and the record's version.
pub(crate) fn own_entry(local: &LocalMember, id: &str) -> Option<(Entry, u64)> {
    let records = local.records();
    let record = records.get(DATASETS, &local.fingerprint(), id)?;
    Some((serde_json::from_slice(&record.value).ok()?, record.version))
}

pub(crate) fn put(
    table: &'static str,
    owner: [u8; 32],
    key: &str,
    value: &impl serde::Serialize,
) -> RecordPut {
    RecordPut { id: RecordId::new(table, owner, key), value: serde_json::to_vec(value).unwrap_or_default() }
}
