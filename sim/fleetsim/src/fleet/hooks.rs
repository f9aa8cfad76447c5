//! What happens at a site when its hook loads a build.
use dwcp_member::Input;
use dwcp_member::ports::{HookFailure, HookRun, Reply};

use super::{Event, World};

/// A fault of a build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    /// Its hook fails at every site.
    Fails,
    /// Its hook fails at this site.
    FailsAt(usize),
    /// Its hook runs until its time limit.
    Hangs,
    /// It resets the machine.
    Resets,
    /// It fills the disk, and then its hook fails.
    FillsDisk,
    /// It takes the line down, and then its hook fails.
    CutsLine,
}

pub(super) fn run(world: &mut World, index: usize, hook: &HookRun, reply: Reply<Result<(), HookFailure>>) {
    let order = hook.variables["ID"].parse().expect("an order's ID is a number");
    let node = &mut world.nodes[index];
    let build = node.trees.build().unwrap_or_default();
    let behaviour = world.behaviours.get(&build).copied();
    let works =
        !node.is_broken && behaviour.is_none_or(|it| matches!(it, Behaviour::FailsAt(site) if site != index));
    node.is_full |= behaviour == Some(Behaviour::FillsDisk);
    node.is_cut |= behaviour == Some(Behaviour::CutsLine);
    world.note(Event::HookStarted(index, order, build));
    let duration_ms = match behaviour {
        Some(Behaviour::Hangs) => TIME_LIMIT_MS..TIME_LIMIT_MS + 1,
        Some(Behaviour::CutsLine) => 2000..8000,
        _ => 10..1500,
    };
    world.after(index, duration_ms, move |world| {
        if behaviour == Some(Behaviour::Resets) {
            return world.reset(index);
        }
        if !world.survives_durable_step(index) {
            return;
        }
        world.note(Event::HookEnded(index, order, build, works));
        let failure =
            HookFailure { error: "has failed".to_owned(), output: format!("cannot load build {build}") };
        world.give(index, Input::Completed(reply.with(if works { Ok(()) } else { Err(failure) })));
    });
}

const TIME_LIMIT_MS: u64 = 25_000;
