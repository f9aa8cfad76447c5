//! The kinds of orders. Each has only its own fields, and the accessors here say what a field means for the other kinds.
use super::record::{Dataset, Order, OrderId, Purpose, Safeguards};
use super::release_plan::{AtomicCopy, ReleasePlan, Restored, Reverted, Rollback, Waves, Window};
use super::standing::{Keep, Watched};

/// What the receivers of an order do with its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// They write it into the destination, file by file.
    Copy(PlainCopy),
    /// The same, and the order stays in force for the members that are selected later.
    Standing(PlainCopy, Keep),
    /// They build it beside the current tree, and switch to it once.
    AtomicCopy(AtomicCopy),
    /// They switch to it in waves, and the order stays in force.
    Release(ReleasePlan),
    /// They switch to the tree of an earlier release, and the order stays in force.
    Rollback(Rollback),
    /// They get no data, and undo the switch of an earlier order.
    Revert(Reverted),
    /// They get a copy of a data set.
    DataSet(Dataset, DatasetTask),
}

/// The options of an order that writes into its destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlainCopy {
    /// What it does with the entries that are there.
    pub merge: Merge,
    /// The path of the previous version at each receiver.
    pub base: Option<String>,
}

/// What an order does with the entries that its destination already has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Merge {
    /// Whether receivers delete entries that the source does not have.
    pub delete: bool,
    /// Limits on what the order may destroy.
    pub safeguards: Safeguards,
}

/// Why a data set is transferred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatasetTask {
    /// It gets its first copies.
    Store,
    /// A lost copy is replaced.
    Repair,
    /// A copy moves to another pool.
    Move,
    /// It is retrieved into a directory.
    Fetch(Merge),
}

impl Order {
    /// Whether the order is refused if its source cannot read one of the entries.
    pub fn must_arrive_whole(&self) -> bool {
        self.is_atomic() || self.terms.needs_promise()
    }

    /// The command that has created the order.
    pub fn purpose(&self) -> Purpose {
        let Kind::DataSet(_, task) = &self.kind else { return Purpose::Copy };
        match task {
            DatasetTask::Store => Purpose::Store,
            DatasetTask::Repair => Purpose::Repair,
            DatasetTask::Move => Purpose::Move,
            DatasetTask::Fetch(_) => Purpose::Fetch,
        }
    }

    /// The data set, if the order transfers one.
    pub fn dataset(&self) -> Option<&Dataset> {
        if let Kind::DataSet(dataset, _) = &self.kind { Some(dataset) } else { None }
    }

    /// What the receivers do with the entries that they have. A new tree and a copy in a pool have none.
    pub fn merge(&self) -> &Merge {
        match &self.kind {
            Kind::Copy(copy) | Kind::Standing(copy, _) => &copy.merge,
            Kind::DataSet(_, DatasetTask::Fetch(merge)) => merge,
            Kind::AtomicCopy(_)
            | Kind::Release(_)
            | Kind::Rollback(_)
            | Kind::Revert(_)
            | Kind::DataSet(..) => &NO_MERGE,
        }
    }

    /// The previous version that the operator has named.
    pub fn base(&self) -> Option<&str> {
        if let Kind::Copy(copy) | Kind::Standing(copy, _) = &self.kind { copy.base.as_deref() } else { None }
    }

    /// Whether the receivers switch to a whole tree in one step.
    pub fn is_atomic(&self) -> bool {
        match self.kind {
            Kind::AtomicCopy(_) | Kind::Release(_) | Kind::Rollback(_) | Kind::Revert(_) => true,
            Kind::Copy(_) | Kind::Standing(..) | Kind::DataSet(..) => false,
        }
    }

    /// The selector, if the order stays in force.
    pub fn selector(&self) -> Option<&str> {
        match &self.kind {
            Kind::Standing(_, keep) | Kind::Release(ReleasePlan { keep, .. }) => Some(&keep.to),
            Kind::Rollback(rollback) => Some(&rollback.to),
            Kind::Copy(_) | Kind::AtomicCopy(_) | Kind::Revert(_) | Kind::DataSet(..) => None,
        }
    }

    /// The version, if the source is watched.
    pub fn watched(&self) -> Option<Watched> {
        if let Kind::Standing(_, keep) | Kind::Release(ReleasePlan { keep, .. }) = &self.kind {
            keep.watched
        } else {
            None
        }
    }

    /// The same, to be changed.
    pub fn watched_mut(&mut self) -> Option<&mut Watched> {
        if let Kind::Standing(_, keep) | Kind::Release(ReleasePlan { keep, .. }) = &mut self.kind {
            keep.watched.as_mut()
        } else {
            None
        }
    }

    /// The name of the tree that the order delivers.
    pub fn release_name(&self) -> Option<&str> {
        match &self.kind {
            Kind::AtomicCopy(AtomicCopy { name, .. })
            | Kind::Release(ReleasePlan { name, .. })
            | Kind::Rollback(Rollback { name, .. }) => name.as_deref(),
            Kind::Copy(_) | Kind::Standing(..) | Kind::Revert(_) | Kind::DataSet(..) => None,
        }
    }

    /// The share of the receivers that must be ready before any switches.
    pub fn ready_percent(&self) -> u8 {
        match self.kind {
            Kind::AtomicCopy(AtomicCopy { ready_percent, .. })
            | Kind::Release(ReleasePlan { ready_percent, .. }) => ready_percent,
            Kind::Copy(_) | Kind::Standing(..) | Kind::Rollback(_) | Kind::Revert(_) | Kind::DataSet(..) => 0,
        }
    }

    /// The waves. Only a release can have any.
    pub fn waves(&self) -> &Waves {
        if let Kind::Release(plan) = &self.kind { &plan.waves } else { &NO_WAVES }
    }

    /// When the receivers may switch.
    pub fn window(&self) -> Window {
        match &self.kind {
            Kind::AtomicCopy(copy) => Window { start_ms: copy.switch_at_ms, length_ms: None },
            Kind::Release(plan) => plan.window,
            Kind::Copy(_) | Kind::Standing(..) | Kind::Rollback(_) | Kind::Revert(_) | Kind::DataSet(..) => {
                Window::default()
            }
        }
    }

    /// Whether a site whose hook fails returns to the tree that worked.
    pub fn auto_rollback(&self) -> bool {
        matches!(
            self.kind,
            Kind::Release(ReleasePlan { auto_rollback: true, .. })
                | Kind::Rollback(Rollback { auto_rollback: true, .. })
        )
    }

    /// Whether the sites undo local edits.
    pub fn auto_repair(&self) -> bool {
        matches!(
            self.kind,
            Kind::Release(ReleasePlan { auto_repair: true, .. })
                | Kind::Rollback(Rollback { auto_repair: true, .. })
        )
    }

    /// The target, if the order is a rollback.
    pub fn restored(&self) -> Option<&Restored> {
        if let Kind::Rollback(rollback) = &self.kind { Some(&rollback.restores) } else { None }
    }

    /// The order whose switch this one undoes, if it is a revert.
    pub fn reverted(&self) -> Option<Reverted> {
        if let Kind::Revert(reverted) = self.kind { Some(reverted) } else { None }
    }

    /// The order that this one rolls back or reverts.
    pub fn undone(&self) -> Option<OrderId> {
        self.restored().map(|target| target.replaces).or(self.reverted().map(|reverted| reverted.id))
    }
}

static NO_MERGE: Merge =
    Merge { delete: false, safeguards: Safeguards { max_delete: None, backup_dir: None } };
static NO_WAVES: Waves = Waves { steps: Vec::new(), canaries: None, max_failures: 0 };
