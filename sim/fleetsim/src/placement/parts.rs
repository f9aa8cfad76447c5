//! Runs the declared parts of a simulated node. A receiver pulls a few pieces in each step from the partners that serve it.
use std::rc::Rc;

use dwcp_abi::wire::ErrorCode;
use dwcp_member::Input;
use dwcp_member::swarm::{
    DeclaredPart, ManifestRoot, OrderKey, Origin, PartState, PartStatus, Role, SwarmError,
};
use dwcp_orchestration::placement::Rule;

use super::dataplane::{PoolDataplane, PoolEvent, Storage};
use super::pool::{ALL_PIECES, Copy, PIECES, Source, directory, root};
use crate::fleet::{Part, World};

/// Lets each unfinished part of a node take its next step.
pub(super) fn advance(dataplane: &PoolDataplane, world: &mut World, index: usize) {
    let host = Rc::clone(&world.nodes[index].host);
    let is_unfinished = |part: &&Part| !matches!(part.state(), Some(PartState::Complete | PartState::Failed));
    let unfinished: Vec<DeclaredPart> =
        host.memory.borrow().parts.values().filter(is_unfinished).map(|part| part.declared.clone()).collect();
    let mut has_changed = false;
    for declared in unfinished {
        let storage = &mut dataplane.0.borrow_mut();
        let status = match declared.role {
            Role::Source => {
                let source = Source::at(&declared.path);
                complete(root(&source.name), source.bytes)
            }
            Role::Holder => open(storage, index, &declared),
            Role::Receiver if declared.stored.is_some() => receive(storage, world, index, &declared),
            Role::Receiver => fetch(storage, world, index, &declared),
        };
        let mut memory = host.memory.borrow_mut();
        let part = memory.parts.get_mut(&declared.key).expect("no core has run since the part was listed");
        has_changed |= part.state() != Some(status.state);
        part.status = Some(status);
    }
    if has_changed && world.survives_durable_step(index) {
        world.give(index, Input::PartsChanged);
    }
}

/// Whether a part lets its participants pull from it.
pub(super) fn serves(part: &DeclaredPart) -> bool {
    part.forwards || part.role == Role::Source
}

/// The indices of a part's other participants.
pub(super) fn peers(part: &DeclaredPart) -> impl Iterator<Item = usize> {
    part.participants.iter().map(|name| index_of(name))
}

pub(super) fn index_of(name: &str) -> usize {
    name[1..].parse().expect("a member's name has its index")
}

/// The part with this key at `partner`, if the node `index` can pull from it now.
pub(super) fn offer(world: &World, index: usize, partner: usize, key: OrderKey) -> Option<DeclaredPart> {
    let puller = &world.nodes[index];
    let memory = world.nodes[partner].host.memory.borrow();
    let part = memory.parts.get(&key)?;
    let is_open = matches!(part.state(), Some(PartState::Running | PartState::Complete));
    let has_route = !puller.is_cut && !world.nodes[partner].is_cut;
    let is_admitted = serves(&part.declared) && part.declared.participants.contains(&puller.name);
    (is_open && has_route && is_admitted).then(|| part.declared.clone())
}

/// Those of the `wanted` pieces that the part `offer` of `partner` delivers. A holder verifies what it serves, and so finds
/// its own damage.
pub(super) fn read(
    storage: &Storage,
    world: &World,
    partner: usize,
    offer: &DeclaredPart,
    wanted: u32,
) -> u32 {
    if offer.role == Role::Source {
        return wanted;
    }
    let pool = &storage.pools[partner];
    let directory = directory(&offer.path);
    let Some(copy) = pool.copies.get(&directory) else { return 0 };
    if offer.role == Role::Holder && wanted & !copy.pieces != 0 && !pool.is_byzantine {
        let mut memory = world.nodes[partner].host.memory.borrow_mut();
        copy.damage(world.now_ms()).insert_if_latest(&mut memory.damage, directory);
    }
    wanted & copy.pieces
}

/// Those of the `wanted` pieces that a receiver's partners deliver.
fn pull(storage: &Storage, world: &World, index: usize, part: &DeclaredPart, wanted: u32) -> u32 {
    let mut arrived = 0;
    for partner in peers(part) {
        if let Some(offer) = offer(world, index, partner, part.key) {
            arrived |= read(storage, world, partner, &offer, wanted & !arrived);
        }
    }
    arrived
}

/// A holder reads only its manifest when it opens its copy.
fn open(storage: &Storage, index: usize, part: &DeclaredPart) -> PartStatus {
    match storage.pools[index].complete(&directory(&part.path)) {
        Some(copy) => complete(root(&copy.rule.name), copy.rule.bytes),
        None => PartStatus::failed(no_copy()),
    }
}

/// Fills or repairs a copy in the pool. The pieces that it has already stay.
fn receive(storage: &mut Storage, world: &World, index: usize, part: &DeclaredPart) -> PartStatus {
    let rule = part.stored.as_ref().and_then(|stored| Rule::from_bytes(&stored.rule));
    let rule = rule.expect("a core declares only valid rules");
    let done = complete(root(&rule.name), rule.bytes);
    if storage.pools[index].finished.contains(&part.key) {
        return done;
    }
    if world.nodes[index].is_full {
        return PartStatus::failed(SwarmError::new(ErrorCode::NoSpace, "the disk is full"));
    }
    let directory = directory(&part.path);
    let copy = storage.pools[index].copies.entry(directory.clone()).or_insert_with(|| {
        storage.events.push(PoolEvent::Receiving { member: index, rule: rule.clone() });
        Copy::empty(rule.clone())
    });
    let piece_bytes = copy.piece_bytes();
    let held = copy.pieces;
    // A receiver examines its files only once a partner has sent the manifest.
    if !peers(part).any(|partner| offer(world, index, partner, part.key).is_some()) {
        return waiting();
    }
    let available = pull(storage, world, index, part, !held);
    let arrived = lowest_bits(available, (STEP_BYTES / piece_bytes).max(1));
    storage.received_bytes += u64::from(arrived.count_ones()) * piece_bytes;
    let pool = &mut storage.pools[index];
    let copy = pool.copies.get_mut(&directory).expect("the directory was created above");
    copy.pieces |= arrived;
    if copy.pieces != ALL_PIECES {
        let pieces_held = copy.pieces.count_ones();
        return PartStatus {
            state: PartState::Running,
            verified_bytes: u64::from(pieces_held) * piece_bytes,
            pieces_held,
            pieces_available: (held | available).count_ones(),
            ..done
        };
    }
    if copy.verified_ms.replace(world.nodes[index].unix_ms()).is_none() {
        storage.events.push(PoolEvent::Completed { member: index, rule });
    }
    pool.finished.insert(part.key);
    done
}

/// A fetch writes outside the pool, so the model stores nothing. It ends once its sources offer every piece.
fn fetch(storage: &Storage, world: &World, index: usize, part: &DeclaredPart) -> PartStatus {
    match part.origin {
        Origin::Stored { root } if pull(storage, world, index, part, ALL_PIECES) == ALL_PIECES => {
            complete(root, 1)
        }
        Origin::Stored { .. } | Origin::Member { .. } => waiting(),
    }
}

fn lowest_bits(bits: u32, count: u64) -> u32 {
    let set = (0..u32::BITS).map(|position| 1 << position).filter(|bit| bits & bit != 0);
    set.take(count as usize).sum()
}

pub(super) fn no_copy() -> SwarmError {
    SwarmError::new(ErrorCode::NotFound, "the pool has no complete copy of this name")
}

fn waiting() -> PartStatus {
    PartStatus { state: PartState::Starting, failure: None, ..PartStatus::failed(no_copy()) }
}

fn complete(root: ManifestRoot, bytes: u64) -> PartStatus {
    PartStatus {
        state: PartState::Complete,
        root: Some(root),
        total_bytes: bytes,
        files: 1,
        verified_bytes: bytes,
        pieces: PIECES,
        pieces_held: PIECES,
        pieces_available: PIECES,
        ..waiting()
    }
}

/// Far more than a real link carries in a second, so that a run needs few steps.
const STEP_BYTES: u64 = 10_000_000_000;
