//! Finds the local paths that each order writes to, so that the order rules can sequence overlapping orders. The
//! dataplane resolves the symbolic links in a destination, once for each order.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use dwcp_abi::wire::ErrorCode;
use dwcp_orchestration::order::{Claim, Footprint, Ledger, Ledgers, Location, OrderId, Outcome, Role, Stage};

use crate::fleet::releases::{self, Hold};
use crate::fleet::{Fleet, orders};
use crate::mesh::Mesh;
use crate::runtime::Task;
use crate::swarm::{LocalPath, PartOptions, SwarmError};

/// The lookups of the destinations of this node's unfinished parts.
#[derive(Default)]
pub(super) struct Claims {
    lookups: BTreeMap<OrderId, Lookup>,
}

/// The resolution of one destination.
struct Lookup {
    /// A changed export changes this path, and starts a new lookup.
    path: LocalPath,
    state: LookupState,
}

enum LookupState {
    Running(Task<Result<String, SwarmError>>),
    /// `None` if the path cannot be resolved. Only its spelling is then compared.
    Ended(Option<String>),
}

impl Claims {
    /// The claims of this node's unfinished parts, and of the finished ones that could supersede them. The parts
    /// in `arriving` are switching or running their hooks, even if their orders have ended.
    pub(super) fn update(
        &mut self,
        fleet: &Rc<Fleet>,
        mesh: &Mesh,
        ledgers: &Ledgers,
        arriving: &BTreeSet<OrderId>,
    ) -> Vec<Claim> {
        let (name, started) = {
            let book = fleet.orders.book();
            (book.name.clone(), book.own.started.clone())
        };
        // Each copy in a pool has its own directory, and never changes.
        let is_written_here =
            |it: &&Arc<Ledger>| it.role(&name) == Some(Role::Receiver) && it.order.into != Location::Pool;
        let staged = ledgers.values().filter(is_written_here).filter_map(|ledger| {
            if arriving.contains(&ledger.id) {
                return Some((ledger, Stage::Started));
            }
            let stage = stage(&orders::with_unrecorded_ends(fleet, ledger), &name, &started)?;
            // A hold may last indefinitely, and must not hold up the later orders meanwhile.
            let is_held =
                stage == Stage::Pending && matches!(releases::known_hold(fleet, ledger), Hold::At(_));
            (!is_held).then_some((ledger, stage))
        });
        let staged: Vec<_> = staged.skip_while(|entry| entry.1 == Stage::Done).collect();
        let mut previous = std::mem::take(&mut self.lookups);
        // A single order cannot overlap another, so it needs no lookup.
        if staged.len() < 2 {
            return Vec::new();
        }
        let mut claims = Vec::new();
        for (ledger, stage) in staged {
            let Ledger { id, author, order, .. } = &**ledger;
            let mut claim = Claim { id: *id, stage, footprint: Footprint::default(), is_resolved: false };
            // Without the right, the part ends soon, or waits until the member has caught up.
            let access = mesh
                .member_named(author)
                .map(|author| orders::access(fleet, author, Some(*id), order, Role::Receiver));
            // A standing order may wait for the right indefinitely, and must not hold up the later orders meanwhile.
            if ledger.keeps_parts() && matches!(access, Some(Err(_))) {
                continue;
            }
            if let Some(path) = access.and_then(Result::ok).map(|access| access.data) {
                let spelled = spelled(&path);
                claim.footprint.add(order, author, &spelled);
                if stage != Stage::Done {
                    let known = previous.remove(id).filter(|lookup| lookup.path == path);
                    let lookup = known.unwrap_or_else(|| Lookup::start(fleet, path)).poll();
                    if let Some(LookupState::Ended(resolved)) = lookup.as_ref().map(|lookup| &lookup.state) {
                        claim.is_resolved = true;
                        let slash = if spelled.ends_with('/') { "/" } else { "" };
                        if let Some(resolved) = resolved {
                            claim.footprint.add(order, author, &format!("{resolved}{slash}"));
                        }
                    }
                    self.lookups.extend(lookup.map(|lookup| (*id, lookup)));
                }
            }
            claims.push(claim);
        }
        claims
    }
}

impl Lookup {
    fn start(fleet: &Rc<Fleet>, path: LocalPath) -> Self {
        let runtime = &fleet.runtime;
        let fleet = Rc::clone(fleet);
        let destination = path.clone();
        let task = runtime.spawn(async move {
            let result = fleet.swarms.locate(&destination, &PartOptions::default()).await;
            // A transient failure is retried at the next tick, and not in a tight loop.
            let is_final = !result.as_ref().is_err_and(is_transient);
            if is_final {
                fleet.orders.wake.notify();
            }
            result
        });
        Self { path, state: LookupState::Running(task) }
    }

    /// Takes the dataplane's answer, if there is one. Returns `None` if the lookup must be repeated.
    fn poll(mut self) -> Option<Self> {
        if let LookupState::Running(task) = &mut self.state {
            match task.try_take() {
                None => {}
                Some(Err(error)) if is_transient(&error) => return None,
                Some(result) => self.state = LookupState::Ended(result.ok()),
            }
        }
        Some(self)
    }
}

/// A timeout is not retried, because each query to stalled storage occupies a thread of the dataplane.
fn is_transient(error: &SwarmError) -> bool {
    matches!(error.code, ErrorCode::Again | ErrorCode::Busy)
}

/// `None` if the part has ended without finishing, or will never run.
fn stage(ledger: &Ledger, name: &str, started: &BTreeSet<OrderId>) -> Option<Stage> {
    match ledger.ends.get(name) {
        Some(end) => (end.outcome == Outcome::Done).then_some(Stage::Done),
        None if ledger.state().is_final() => None,
        None if started.contains(&ledger.id) => Some(Stage::Started),
        None => Some(Stage::Pending),
    }
}

/// The absolute path as the export and the order spell it.
fn spelled(path: &LocalPath) -> String {
    let export = path.export.as_deref().map(|export| export.to_string_lossy()).unwrap_or_default();
    format!("{export}/{}", String::from_utf8_lossy(&path.path))
}
