//! Checks the author's right to this node's part of an order, and finds the part's local paths. The same check runs at
//! submission and for as long as the part does.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{Safeguards, TreeOptions};
use dwcp_fleet::order::{Location, Order, OrderId, PATH_BYTES_MAX, Role};

use crate::app::App;
use crate::fleet::placement;
use crate::fleet::rights::{self, Grant, Operation};
use crate::mesh::Member;
use crate::swarm::{LocalPath, PartOptions, Stored};

/// The local paths of a part.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    /// The source or the destination.
    pub(crate) data: LocalPath,
    /// Set if `data` is a copy in a pool.
    pub(crate) stored: Option<Stored>,
}

/// Resolves this node's part with the author's rights. `id` is `None` while the order is being submitted.
///
/// # Errors
/// The author lacks a right. The text names the command that grants it.
pub(crate) fn access(
    app: &App,
    author: &Member,
    id: Option<OrderId>,
    order: &Order,
    role: Role,
) -> Result<Access, String> {
    let mesh = &app.mesh();
    let (location, operation) = match role {
        Role::Source => (&order.from, Operation::Read),
        Role::Receiver => (&order.into, Operation::Write),
    };
    match location {
        Location::Export(path) | Location::Local(path) => {
            let grant = rights::resolve(mesh, &author.fingerprint, path.as_bytes(), operation);
            let grant = grant.map_err(|refusal| refusal.0)?;
            if role == Role::Source {
                for receiver in order.receivers.iter().filter_map(|name| mesh.member_named(name)) {
                    grant.check_within(receiver).map_err(|refusal| refusal.0)?;
                }
            }
            let Grant { root, path, may_read, privileged, .. } = grant;
            Ok(Access { data: LocalPath { export: root, path, privileged, may_read }, stored: None })
        }
        Location::Pool => {
            let (data, stored) = placement::pool_access(app, &author.name, id, order, role)?;
            Ok(Access { data, stored: Some(stored) })
        }
    }
}

/// The options that the source and the receivers use.
pub(crate) fn part_options(order: &Order) -> PartOptions {
    let tree = TreeOptions::NONE.with(TreeOptions::DELETE, order.delete);
    if order.safeguards.is_empty() {
        return PartOptions { tree, filters: Vec::new() };
    }
    let safeguards = Safeguards {
        max_delete: order.safeguards.max_delete.unwrap_or(Safeguards::NONE.max_delete),
        backup_dir: order.safeguards.backup_dir.as_deref().unwrap_or_default().as_bytes(),
    };
    let mut filters = vec![0; 2 * PATH_BYTES_MAX];
    // A valid order's safeguards fit. The dataplane would refuse an empty record.
    let length = safeguards.encode(&mut filters).unwrap_or(0);
    filters.truncate(length);
    PartOptions { tree: tree.with(TreeOptions::SAFEGUARDS, true), filters }
}
