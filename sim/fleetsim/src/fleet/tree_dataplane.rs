//! The dataplane of the scenarios of releases. A receiver gets a whole tree in one step, once a partner offers it.
use dwcp_abi::wire::ErrorCode;
use dwcp_member::Input;
use dwcp_member::ports::Query;
use dwcp_member::swarm::{
    DeclaredPart, LocalPath, PartState, PartStatus, Presence, Role, Scan, Space, SwarmError,
};
use dwcp_orchestration::order::normalized;

use super::{Build, Dataplane, Event, Part, World, digest};

pub(crate) struct TreeDataplane;

impl Dataplane for TreeDataplane {
    fn handle_declaration(&self, world: &mut World, index: usize, _: Vec<DeclaredPart>) {
        let node = &mut world.nodes[index];
        let memory = node.host.memory.borrow();
        node.trees.retain_parts(|key| memory.parts.contains_key(key));
    }

    fn advance(&self, world: &mut World, index: usize) {
        advance(world, index);
    }

    fn query(&self, world: &mut World, index: usize, request: Query) {
        query(world, index, request);
    }
}

/// Lets each unfinished part of a node take its next step.
fn advance(world: &mut World, index: usize) {
    let host = std::rc::Rc::clone(&world.nodes[index].host);
    let is_unfinished = |part: &&Part| match part.state() {
        None => true,
        Some(PartState::Starting | PartState::Running) => !part.declared.paused,
        Some(PartState::Complete | PartState::Failed) => false,
    };
    let unfinished: Vec<DeclaredPart> =
        host.memory.borrow().parts.values().filter(is_unfinished).map(|part| part.declared.clone()).collect();
    let mut has_changed = false;
    for declared in unfinished {
        let status = step(world, index, &declared);
        let mut memory = host.memory.borrow_mut();
        let part = memory.parts.get_mut(&declared.key).expect("no core has run since the part was listed");
        has_changed |= part.state() != Some(status.state);
        part.status = Some(status);
    }
    if has_changed && world.survives_durable_step(index) {
        world.give(index, Input::PartsChanged);
    }
}

fn step(world: &mut World, index: usize, part: &DeclaredPart) -> PartStatus {
    // A source's directory is named after its build.
    let number = |path: &[u8]| String::from_utf8_lossy(path).split('/').find_map(|name| name.parse().ok());
    let build = number(&part.remote_path).or_else(|| number(&part.path.path)).expect("the source is a build");
    let node = &world.nodes[index];
    if part.paused {
        return waiting();
    }
    if part.role != Role::Receiver || node.trees.has_finished(&part.key) {
        return complete(build);
    }
    if node.is_full {
        return PartStatus::failed(SwarmError::new(ErrorCode::NoSpace, "the disk is full"));
    }
    if !node.trees.has(build) && suppliers(world, index, part).next().is_none() {
        return waiting();
    }
    if world.nodes[index].trees.receive(part.key, build) {
        world.note(if part.versions.is_repair {
            Event::EditsDeleted(index, build)
        } else {
            Event::EditsSaved(index, build)
        });
    }
    complete(build)
}

/// The participants that would serve a receiver now.
fn suppliers<'a>(world: &'a World, index: usize, part: &'a DeclaredPart) -> impl Iterator<Item = usize> {
    let receiver = &world.nodes[index];
    let serves = move |offer: &Part| {
        let declared = &offer.declared;
        offer.state() == Some(PartState::Complete)
            && declared.forwards
            && !declared.paused
            && declared.participants.contains(&receiver.name)
    };
    let partners = part.participants.iter().filter_map(|name| name[1..].parse::<usize>().ok());
    partners.filter(move |partner| {
        let partner = &world.nodes[*partner];
        !receiver.is_cut
            && !partner.is_cut
            && !receiver.refuses(partner)
            && !partner.refuses(receiver)
            && partner.host.memory.borrow().parts.get(&part.key).is_some_and(serves)
    })
}

fn waiting() -> PartStatus {
    PartStatus {
        state: PartState::Starting,
        failure: None,
        ..PartStatus::failed(SwarmError::new(ErrorCode::Again, ""))
    }
}

fn complete(build: Build) -> PartStatus {
    PartStatus {
        state: PartState::Complete,
        root: blake3::Hash::from_hex(digest(build)).ok().map(Into::into),
        total_bytes: TREE_BYTES,
        verified_bytes: TREE_BYTES,
        ..waiting()
    }
}

fn query(world: &mut World, index: usize, query: Query) {
    if let Query::Switch(_, request, _) = &query
        && let Some(build) = world.nodes[index].trees.built(&request.key)
    {
        world.note(Event::Switching(index, request.order_id, build));
    }
    world.after(index, 2..200, move |world| answer(world, index, query));
}

fn answer(world: &mut World, index: usize, query: Query) {
    let node = &mut world.nodes[index];
    let completion = match query {
        Query::Scan(_, _, reply) | Query::ScanWhole(_, _, reply) => reply.with(Ok(Scan {
            bytes: TREE_BYTES,
            files: 1,
            is_directory: true,
            coded_thousandths: 1000,
            stamp: 0,
        })),
        Query::FindFiles(.., reply) => reply.with(Ok(Presence { files: 1, lost: 0, is_vacant: false })),
        Query::Space(_, reply) => reply.with(Ok(Space {
            free_bytes: if node.is_full { 0 } else { DISK_BYTES },
            total_bytes: DISK_BYTES,
        })),
        Query::Locate(path, _, reply) => reply.with(Ok(absolute(&path))),
        Query::CheckSwitch(_, reply) => reply.with(Ok(())),
        Query::Inspect(_, key, _, _, reply) => reply.with(Ok(node.trees.inspect(key))),
        Query::Switch(_, request, reply) => {
            let before = node.trees.build();
            let result = node.trees.switch(&request, node.is_full);
            if let Some(build) = node.trees.build().filter(|build| before != Some(*build)) {
                world.note(Event::Exchanged(index, build));
            }
            if !world.survives_durable_step(index) {
                return;
            }
            reply.with(result)
        }
        _ => panic!("no scenario makes this query"),
    };
    world.give(index, Input::Completed(completion));
}

fn absolute(path: &LocalPath) -> String {
    let export = path.export.clone().unwrap_or_default();
    normalized(&format!("{}/{}", export.display(), String::from_utf8_lossy(&path.path)))
}

const TREE_BYTES: u64 = 1000;
const DISK_BYTES: u64 = 1 << 40;
