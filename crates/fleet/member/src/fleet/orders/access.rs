//! Checks the author's right to this node's part of an order, and finds the part's local paths. The same check runs at
//! submission and for as long as the part does.
use dwcp_orchestration::order::{Location, Order, OrderId, Role};
use dwcp_outcome::{Cause, CauseKind};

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

/// Why this node does not run its part. Each text names the cause and the fix.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AccessError {
    /// The author lacks a right, or this node's configuration rules the part out.
    #[error("{0}")]
    Forbidden(String),
    /// This node does not accept an option of the order. The author has checked them, so it runs a later version.
    #[error("{0}")]
    UnknownOption(String),
    /// The records of the data set rule the part out. That is certain only once this node has caught up.
    #[error("{0}")]
    DataSet(String),
}

impl From<rights::Refusal> for AccessError {
    fn from(refusal: rights::Refusal) -> Self {
        Self::Forbidden(refusal.0)
    }
}

impl From<AccessError> for Cause {
    fn from(error: AccessError) -> Self {
        match error {
            AccessError::Forbidden(text) | AccessError::DataSet(text) => {
                Self::new(CauseKind::Forbidden, text)
            }
            AccessError::UnknownOption(text) => Self::new(CauseKind::NeedsUpgrade, text),
        }
    }
}

/// Resolves this node's part with the author's rights. `id` is `None` while the order is being submitted.
pub(crate) fn access(
    fleet: &Fleet,
    author: &Member,
    id: Option<OrderId>,
    order: &Order,
    role: Role,
) -> Result<Access, AccessError> {
    let mesh = &fleet.host.mesh();
    let options = part_options(order, role).map_err(AccessError::UnknownOption)?;
    let (location, operation) = match role {
        Role::Source => (&order.from, Operation::Read),
        Role::Receiver => (&order.into, Operation::Write),
    };
    match location {
        Location::Export(path) | Location::Local(path) => {
            let grant = rights::resolve(mesh, &author.fingerprint, path.as_bytes(), operation)?;
            if role == Role::Source && !grant.within.is_empty() {
                for receiver in order.receivers.iter().filter_map(|name| mesh.member_named(name)) {
                    grant.check_within(receiver)?;
                }
            }
            // The source may be down when a member is selected later, so the selector itself must confine the data.
            if role == Role::Source
                && id.is_none()
                && let Some(selector) = order.selector()
            {
                grant.check_selector(mesh, "to", &selector.parse().map_err(AccessError::Forbidden)?)?;
            }
            if role == Role::Receiver
                && let Some(base) = order.base()
            {
                resolve_base(mesh, author, order, base)?;
            }
            let replaces = role == Role::Receiver && order.is_atomic();
            let release = if replaces { Some(resolve_release(mesh, author, order)?) } else { None };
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
