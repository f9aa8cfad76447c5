//! The parts that a core has declared, and the interface of the models that run them.
use std::collections::BTreeMap;
use std::rc::Rc;

use dwcp_member::ports::Query;
use dwcp_member::swarm::{DeclaredPart, OrderKey, PartState, PartStatus};

use super::World;

/// Stands in for the dataplanes of all nodes. Each kind of scenario has its own model.
pub(crate) trait Dataplane {
    /// Learns that a node's core has replaced its parts. `ended` has those whose attempts are no longer declared.
    fn handle_declaration(&self, world: &mut World, index: usize, ended: Vec<DeclaredPart>);
    /// Lets a node's parts make progress. The world calls it once a second, and soon after a part has been added.
    fn advance(&self, world: &mut World, index: usize);
    /// Begins a query, which it answers in a later step.
    fn query(&self, world: &mut World, index: usize, query: Query);
    /// Sets the peers from which a part pulls.
    fn set_partners(&self, _world: &mut World, _index: usize, _key: OrderKey, _upstream: Vec<String>) {}
}

/// A declared part.
pub(crate) struct Part {
    pub(crate) declared: DeclaredPart,
    pub(crate) status: Option<PartStatus>,
}

impl Part {
    pub(crate) fn state(&self) -> Option<PartState> {
        self.status.as_ref().map(|status| status.state)
    }
}

pub(super) fn declare(world: &mut World, index: usize, parts: Vec<DeclaredPart>) {
    let host = Rc::clone(&world.nodes[index].host);
    let mut previous = std::mem::take(&mut host.memory.borrow_mut().parts);
    let part = |declared: DeclaredPart| {
        let continues = previous.get(&declared.key).is_some_and(|it| it.declared.attempt == declared.attempt);
        let running = continues.then(|| previous.remove(&declared.key)).flatten();
        (declared.key, Part { status: running.and_then(|part| part.status), declared })
    };
    let parts: BTreeMap<OrderKey, Part> = parts.into_iter().map(part).collect();
    let has_new_part = parts.values().any(|part| part.status.is_none());
    host.memory.borrow_mut().parts = parts;
    let ended = previous.into_values().map(|part| part.declared).collect();
    world.dataplane().handle_declaration(world, index, ended);
    if has_new_part {
        world.after(index, 20..600, move |world| world.dataplane().advance(world, index));
    }
}
