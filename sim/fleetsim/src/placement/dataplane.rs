//! The dataplane of the scenarios of placement. It holds the pools, and reports to the oracle what happens to them.
//! `parts` moves the pieces, and `queries` answers the cores.
use std::cell::RefCell;
use std::rc::Rc;

use dwcp_member::ports::Query;
use dwcp_member::swarm::{DeclaredPart, Role};
use dwcp_orchestration::placement::Rule;

use super::pool::{Pool, directory};
use super::{parts, queries};
use crate::fleet::{Dataplane, World};

/// Clones share the pools.
#[derive(Clone)]
pub(super) struct PoolDataplane(pub(super) Rc<RefCell<Storage>>);

pub(super) struct Storage {
    /// By the index of their member.
    pub(super) pools: Vec<Pool>,
    /// What has happened since the oracle last took these events.
    pub(super) events: Vec<PoolEvent>,
    /// The content that has arrived in pools.
    pub(super) received_bytes: u64,
}

pub(super) enum PoolEvent {
    /// A member has opened its copy to a peer, which may now pull every piece.
    Offered { member: usize, rule: Rule, peer: usize },
    /// A member has begun to fill a copy.
    Receiving { member: usize, rule: Rule },
    /// A copy that had no manifest has got one.
    Completed { member: usize, rule: Rule },
    /// A member has removed the manifest of a complete copy.
    Removed { member: usize, rule: Rule, was_intact: bool },
}

impl Dataplane for PoolDataplane {
    fn handle_declaration(&self, world: &mut World, index: usize, ended: Vec<DeclaredPart>) {
        let storage = &mut *self.0.borrow_mut();
        let memory = world.nodes[index].host.memory.borrow();
        let pool = &mut storage.pools[index];
        pool.finished.retain(|key| memory.parts.contains_key(key));
        // A new attempt of the same part resumes, so only a part that has ended removes its incomplete copy.
        for part in ended.iter().filter(|it| it.role == Role::Receiver && !memory.parts.contains_key(&it.key))
        {
            let directory = directory(&part.path);
            if pool.complete(&directory).is_none() {
                pool.copies.remove(&directory);
            }
        }
        // A Byzantine peer would pull from every part that admits it, whatever its own role in the order is.
        for part in memory.parts.values().map(|part| &part.declared).filter(|part| parts::serves(part)) {
            let Some(copy) = pool.copies.get(&directory(&part.path)).filter(|copy| copy.pieces != 0) else {
                continue;
            };
            let offer = |peer| PoolEvent::Offered { member: index, rule: copy.rule.clone(), peer };
            storage.events.extend(parts::peers(part).map(offer));
        }
    }

    fn advance(&self, world: &mut World, index: usize) {
        parts::advance(self, world, index);
    }

    fn query(&self, world: &mut World, index: usize, query: Query) {
        queries::begin(self, world, index, query);
    }
}
