//! Decides whether this node's pool takes part in an order. The order is only a request: the node checks the data set's
//! rule and its own configuration, at submission and for as long as the part runs.
use std::time::Duration;

use dwcp_orchestration::order::{Location, Order, OrderId, Role};
use dwcp_orchestration::placement::{DataSet, Denial, Transfer, View};

use super::pool::{copy_path, local_pool, own_pool};
use super::view::{current_view, set_of, view};
use crate::fleet::Fleet;
use crate::fleet::orders::AccessError;
use crate::fleet::state::pools::DoubtedOrder;
use crate::mesh::Mesh;
use crate::swarm::{LocalPath, Stored};

/// Resolves this node's copy for an order of `author`. `id` is `None` while the order is being submitted.
///
/// # Errors
/// The text names this node and the reason.
pub(crate) fn pool_access(
    fleet: &Fleet,
    author: &str,
    id: Option<OrderId>,
    order: &Order,
    role: Role,
) -> Result<(LocalPath, Stored), AccessError> {
    let mesh = fleet.host.mesh();
    let local = fleet.cluster.member().map_err(|error| AccessError::DataSet(error.to_string()))?;
    let node = mesh.local().map_or("this node", |member| &member.name);
    let pool = own_pool(&mesh).ok_or_else(|| AccessError::Forbidden(no_pool(node)))?;
    let view = view(fleet, &local);
    let set = set_of(&view.catalog, order)
        .ok_or_else(|| AccessError::DataSet(format!("{node}: {}", Denial::Ended)))?;
    let request = Request { view: &view, set, node, author, order };
    let result = match role {
        Role::Source => request.check_source(),
        Role::Receiver => request.check_receiver(fleet, &mesh, id),
    };
    result.map_err(|reason| AccessError::DataSet(format!("{node}: data set {}: {reason}", set.rule.name)))?;
    Ok((copy_path(&pool.path, &set.rule), Stored { rule: set.rule.to_bytes(), bytes_max: set.rule.bytes }))
}

/// Whether every participant of an order may have its data set, so that a receiver may serve them.
pub(crate) fn may_forward(fleet: &Fleet, order: &Order) -> bool {
    let view = current_view(fleet);
    let Some(set) = set_of(&view.catalog, order) else { return false };
    order.participants().all(|member| set.eligible.contains(member) || set.is_reader(member))
}

pub(super) fn no_pool(node: &str) -> String {
    format!(
        "{node} has no pool; create one there with `dwcp exports add NAME DIRECTORY --pool SIZE --members SELECTOR`"
    )
}

struct Request<'a> {
    view: &'a View,
    set: &'a DataSet,
    node: &'a str,
    author: &'a str,
    order: &'a Order,
}

impl Request<'_> {
    fn check_source(&self) -> Result<(), String> {
        let Self { view, set, node, author, order } = *self;
        let result = if order.into == Location::Pool {
            view.check_pass_on(set, node, author, &order.receivers)
        } else {
            view.check_fetch(set, order.receivers.iter().map(String::as_str).chain([author]))
        };
        result.map_err(|denial| denial.to_string())
    }

    fn check_receiver(&self, fleet: &Fleet, mesh: &Mesh, id: Option<OrderId>) -> Result<(), String> {
        let Self { view, set, node, author, order } = *self;
        // Only the author's own node can supply the first copies.
        if order.sources != [author] {
            return Err(Denial::NotHolder.to_string());
        }
        let is_first = order.from != Location::Pool;
        // A stalled order would otherwise keep every other holder from using this pool for the data set.
        let is_stalled = id.is_some_and(|id| fleet.pools.state().stalled.contains(&(id, node.to_owned())));
        if is_stalled && !is_first {
            return Err(format!("no data has arrived from {author} for too long"));
        }
        let transfer = Transfer {
            order: id.unwrap_or(u64::MAX),
            set: set.id.clone(),
            author: author.to_owned(),
            sources: if is_first { Vec::new() } else { order.sources.clone() },
            target: Some(node.to_owned()),
            is_stalled,
        };
        let manifest = order.dataset().and_then(|dataset| dataset.manifest.as_deref());
        view.check_receive(set, &transfer, manifest, &local_pool(fleet, mesh))
            .map_err(|denial| denial.to_string())?;
        let is_doubted = !is_first && (set.copy_at(author).is_none() || set.distrust_of(author) > 0);
        if is_doubted { self.limit_doubted_source(fleet, mesh, id) } else { Ok(()) }
    }

    /// An order reserves this pool for its data set, so a source without the data could keep every repair out of it. A
    /// distrust may be false, however, so such a source gets one order in each period.
    fn limit_doubted_source(&self, fleet: &Fleet, mesh: &Mesh, id: Option<OrderId>) -> Result<(), String> {
        let Self { set, author, .. } = *self;
        let now = fleet.now().instant;
        let orders = &mut fleet.pools.state_mut().doubted_orders;
        orders.retain(|_, order| now < order.expires_at);
        let key = (set.id.clone(), author.to_owned());
        if orders.get(&key).is_some_and(|earlier| Some(earlier.id) != id) {
            return Err(format!(
                "the copy on {author} is not recorded or has failed a read-back, and the pool has recently taken an \
                 order from it; another holder or a later attempt can supply the copy"
            ));
        }
        if let Some(id) = id {
            let expires_at = now + mesh.config.fleet.repair_after + DOUBTED_SOURCE_PAUSE;
            orders.entry(key).or_insert(DoubtedOrder { id, expires_at });
        }
        Ok(())
    }
}

/// An order without data ends after `fleet.repair_after`. In this further time, every other holder has had its turn.
const DOUBTED_SOURCE_PAUSE: Duration = Duration::from_secs(600);
