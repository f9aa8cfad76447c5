//! Fetches and removes data sets.
use std::sync::Arc;

use dwcp_api::DatasetFetch;
use dwcp_cluster::{LocalMember, RecordId, RecordPut, RecordWrite};
use dwcp_fleet::order::{Dataset, Location, Order, OrderId, Purpose, Terms};
use dwcp_fleet::placement::{COPIES_MAX, DATASETS, DataSet, Entry, hex};

use super::pool::own_pool;
use super::view::view;
use crate::app::App;
use crate::fleet::orders::{self, OrderError, Submission};

/// Submits an order that fetches a data set from all reachable holders to this node.
pub(crate) async fn fetch(
    app: &Arc<App>,
    set: &DataSet,
    request: &DatasetFetch,
) -> Result<OrderId, OrderError> {
    let local = orders::writable_member(app).await?;
    let (view, node, name) = (view(app, &local), app.orders.lock().name.clone(), &set.rule.name);
    view.check_fetch(set, [node.as_str()]).map_err(|denial| OrderError::Denied(vec![denial.to_string()]))?;
    let holders = view.sources(set);
    let others = holders.iter().filter(|holder| **holder != node).take(COPIES_MAX.into());
    let sources: Vec<String> = others.map(|holder| (*holder).to_owned()).collect();
    if sources.is_empty() {
        let mesh = app.mesh();
        return Err(match own_pool(&mesh).filter(|_| !holders.is_empty()) {
            Some(pool) => OrderError::Conflict(format!(
                "this node holds the only reachable copy of {name}; read it from {}",
                pool.path.join(set.rule.directory()).join("data").display()
            )),
            None => OrderError::Unavailable(format!(
                "no reachable member has a copy of {name}; see `dwcp datasets show {name}`"
            )),
        });
    }
    let terms = Terms { priority: orders::priority(request.priority), ..Terms::default() };
    let order = Order {
        into: Location::Local(request.into.clone()),
        ..dataset_order(set, Purpose::Fetch, sources, vec![node], terms)
    };
    Ok(orders::submit(app, Submission { order, key: None }).await?.id)
}

/// Marks a data set as removed, as its author or with the owner key. Its holders then delete their copies.
pub(crate) async fn remove(app: &App, set: &DataSet, owner_key: Option<&str>) -> Result<(), OrderError> {
    let local = orders::writable_member(app).await?;
    let entry =
        Entry { rule: set.rule.clone(), manifest: set.manifest.clone(), removed_ms: Some(app.now().unix_ms) };
    let write =
        |owner| RecordWrite { puts: vec![put(DATASETS, owner, &set.id, &entry)], ..RecordWrite::default() };
    if set.rule.author == hex(&local.fingerprint()) {
        return Ok(local.write_records(write(local.fingerprint())).await.map(drop)?);
    }
    let key = app.cluster.owner_key(owner_key).map_err(|error| {
        let there = set.author.as_ref().map(|author| format!("run the command on {author}, or ")).unwrap_or_default();
        let cause = if owner_key.is_some() { format!(" ({error})") } else { String::new() };
        OrderError::Denied(vec![format!(
            "only the member that stored {} or the owner key can remove it: {there}add --owner-key FILE{cause}",
            set.rule.name
        )])
    })?;
    let owner =
        local.records().table(DATASETS).find(|record| record.serial == set.serial).map(|record| record.owner);
    let owner = owner.ok_or_else(|| OrderError::Conflict("the data set has just changed; retry".into()))?;
    Ok(local.write_records_as_owner(&key, write(owner)).await.map(drop)?)
}

/// An order between pools for this data set.
pub(super) fn dataset_order(
    set: &DataSet,
    purpose: Purpose,
    sources: Vec<String>,
    mut receivers: Vec<String>,
    terms: Terms,
) -> Order {
    receivers.sort();
    Order {
        purpose,
        sources,
        from: Location::Pool,
        receivers,
        into: Location::Pool,
        dataset: Some(Dataset {
            name: set.rule.name.clone(),
            id: set.serial,
            manifest: set.manifest.clone(),
        }),
        delete: false,
        safeguards: Default::default(),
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
