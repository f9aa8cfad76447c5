//! Checks the author's right to this node's part of an order, and finds the part's local paths. The same check runs at
//! submission and for as long as the part does.
use dwcp_orchestration::order::{Location, Order, OrderId, Role};

use super::options::part_options;
use super::versions::{resolve_base, resolve_release};
use crate::fleet::rights::{self, Grant, Operation};
use crate::fleet::{Fleet, placement};
use crate::mesh::Member;
use crate::swarm::{LocalPath, PartOptions, Release, Stored};

/// The local paths and the options of a part.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    /// The source or the destination.
    pub(crate) data: LocalPath,
    /// Set if `data` is a copy in a pool.
    pub(crate) stored: Option<Stored>,
    pub(crate) options: PartOptions,
    /// Set at the receiver of an atomic order.
    pub(crate) release: Option<Release>,
}

/// Resolves this node's part with the author's rights. `id` is `None` while the order is being submitted.
///
/// # Errors
/// The author lacks a right, and the text names the command that grants it. Or this node cannot honour an option.
pub(crate) fn access(
    fleet: &Fleet,
    author: &Member,
    id: Option<OrderId>,
    order: &Order,
    role: Role,
) -> Result<Access, String> {
    let mesh = &fleet.host.mesh();
    let options = part_options(order, role)?;
    let (location, operation) = match role {
        Role::Source => (&order.from, Operation::Read),
        Role::Receiver => (&order.into, Operation::Write),
    };
    match location {
        Location::Export(path) | Location::Local(path) => {
            let grant = rights::resolve(mesh, &author.fingerprint, path.as_bytes(), operation);
            let grant = grant.map_err(|refusal| refusal.0)?;
            if role == Role::Source && !grant.within.is_empty() {
                for receiver in order.receivers.iter().filter_map(|name| mesh.member_named(name)) {
                    grant.check_within(receiver).map_err(|refusal| refusal.0)?;
                }
            }
            // The source may be down when a member is selected later, so the selector itself must confine the data.
            if let Some(keep) = order.options.keep.as_ref().filter(|_| role == Role::Source && id.is_none()) {
                grant.check_selector(mesh, "to", &keep.to.parse()?).map_err(|refusal| refusal.0)?;
            }
            if let Some(base) = order.options.base.as_ref().filter(|_| role == Role::Receiver) {
                resolve_base(mesh, author, order, base)?;
            }
            let replaces = role == Role::Receiver && order.options.atomic.is_some();
            let release = replaces.then(|| resolve_release(mesh, author, order)).transpose()?;
            let Grant { root, path, may_read, privileged, .. } = grant;
            Ok(Access {
                data: LocalPath { export: root, path, privileged, may_read },
                stored: None,
                options,
                release,
            })
        }
        Location::Pool => {
            let (data, stored) = placement::pool_access(fleet, &author.name, id, order, role)?;
            Ok(Access { data, stored: Some(stored), options, release: None })
        }
    }
}
