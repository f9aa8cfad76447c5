//! The effect of an operator's action: which sites change, from what, to what and when. The preview of an action and the
//! check of its confirmation both come from [`Catalog::effect`], whose input is the list of operations that the action runs.
use std::collections::BTreeSet;

use super::catalog::{Catalog, Group};
use super::evidence::Presence;
use super::forecast::Forecast;
use super::machine::Event;
use super::trees::Tree;
use crate::order::{Intent, Membership, Order, OrderId};

/// One step of an action.
#[derive(Debug, Clone)]
pub enum Operation<'a> {
    /// The author changes its record.
    Change(&'a Group, Command),
    /// An order is paused, resumed or cancelled.
    Intend(OrderId, Intent),
    /// Another member than the author aborts the candidate of this order. Every member takes that over from the terms.
    AbortByTerms(OrderId),
    /// A rollback or a revert is recorded, and then the orders that it replaces are cancelled.
    Replace(Box<Order>, Vec<OrderId>),
    /// The sites that have switched to this order by then return to their earlier trees.
    Revert(OrderId),
    /// This site repairs the release of this order.
    Repair(&'a str, OrderId),
    /// This site runs its hook again for this order.
    RerunHook(&'a str, OrderId),
}

/// An operator's change to a record. Each stands for the [`Event`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the events have the descriptions")]
pub enum Command {
    Promote,
    PromoteFully,
    Abort,
    HoldWaves,
    UnholdWaves,
    Hold(BTreeSet<String>),
    Unhold(BTreeSet<String>),
    Remove,
}

/// What an effect depends on, in addition to the catalog.
pub struct Situation<'a, M> {
    /// The path of the releases.
    pub path: &'a str,
    /// The member that runs the action.
    pub actor: &'a str,
    /// The author of the release that the action concerns. The sites are taken to accept its orders, and the actor's.
    pub author: &'a str,
    /// The members.
    pub membership: &'a M,
    /// Whether a site could take part in an order now.
    pub presence: &'a dyn Fn(OrderId, &str) -> Presence,
    /// The time in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// What an action does if every hook succeeds, and no other action follows.
#[derive(Debug, Clone)]
pub struct Effect {
    /// The changes, the earliest first. A site may have several.
    pub changes: Vec<SiteChange>,
    /// The releases at the path after the immediate changes, with the holds and halts that remain.
    pub after: Catalog,
}

/// What happens at one site at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteChange {
    /// The member's name.
    pub site: String,
    /// What it does.
    pub work: Work,
    /// The tree that it runs before.
    pub from: Option<Tree>,
    /// The tree that it runs afterwards. The default one is the tree from before its first release, which it may not have.
    pub to: Tree,
    /// When it does so.
    pub when: When,
}

/// What a site does. Each kind includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// It runs its hook.
    Hook,
    /// It saves its local edits, and restores its tree.
    Restore,
    /// It exchanges its tree for another.
    Switch,
}

/// When a site changes. The times are the earliest possible ones, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum When {
    /// As soon as it has the tree.
    Now,
    /// The same, and it would do so without the action too.
    Anyway,
    /// When the pause of a wave ends.
    Pause {
        /// The time.
        at_ms: u64,
        /// The index of that wave.
        wave: u8,
    },
    /// When a window opens at this time.
    Window(u64),
    /// When the sites that are unreachable or blocked can take part again.
    Recovery,
}

impl Command {
    /// The event, if this operator gives the command.
    pub fn event<'a>(&'a self, operator: &'a str) -> Event<'a> {
        match self {
            Self::Promote => Event::Promote,
            Self::PromoteFully => Event::PromoteFully,
            Self::Abort => Event::Abort(operator),
            Self::HoldWaves => Event::HoldWaves,
            Self::UnholdWaves => Event::UnholdWaves,
            Self::Hold(sites) => Event::Hold(sites),
            Self::Unhold(sites) => Event::Unhold(sites),
            Self::Remove => Event::Remove,
        }
    }
}

impl Catalog {
    /// Computes the effect of an action. It runs the members' own rules on a copy of the state until nothing changes any more,
    /// because the waves may do more after an action than the action itself does.
    pub fn effect<M: Membership>(
        &self,
        operations: &[Operation<'_>],
        situation: &Situation<'_, M>,
    ) -> Effect {
        let mut effect = Forecast::new(self, situation).run(operations);
        if effect.changes.is_empty() {
            return effect;
        }
        // A running release changes sites without any action, and those changes must not make a confirmation outdated.
        let unprompted = Forecast::new(self, situation).run(&[]).changes;
        let key = |change: &SiteChange| (change.site.clone(), change.work, change.to.order, change.when);
        let unprompted: BTreeSet<_> = unprompted.iter().map(key).collect();
        effect.changes.retain_mut(|change| {
            if !unprompted.contains(&key(change)) {
                return true;
            }
            // An operator would take an immediate change for the result of the action, so it stays listed.
            let is_immediate = change.when == When::Now;
            change.when = When::Anyway;
            is_immediate
        });
        effect
    }
}
