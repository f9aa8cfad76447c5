//! The faults that occur during a run.
use std::collections::BTreeMap;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::oracle::Oracle;
use super::{any_shop, choose};
use crate::fleet::{HUB, Trees, World};

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// A node crashes directly after one of its next durable steps.
    Crash,
    PowerOff,
    /// The hub and a shop lose their power together.
    Outage,
    /// All shops but one are switched off.
    Night,
    Partition,
    FullDisk,
    StepClock,
    BreakHook,
    Edit,
    Relabel,
    /// A shop is backed up, or restored from its backup.
    RestoreShop,
    /// The hub loses its state directory, and is restored from the cluster's records.
    RestoreHub,
}

/// The kinds of faults in one run. With only a few, they meet each other and leave the fleet time to act.
pub(super) struct Faults {
    kinds: Vec<Fault>,
    backups: BTreeMap<usize, Backup>,
}

struct Backup {
    trees: Trees,
    files: BTreeMap<String, Vec<u8>>,
}

impl Faults {
    pub(super) fn draw(world: &mut World) -> Self {
        let count = world.random.random_range(1..=4);
        Self { kinds: KINDS.sample(&mut world.random, count).copied().collect(), backups: BTreeMap::new() }
    }

    pub(super) fn inject(&mut self, world: &mut World, oracle: &mut Oracle) {
        if !world.random.random_bool(PROBABILITY_PER_S) {
            return;
        }
        let fault = choose(world, &self.kinds);
        let shop = any_shop(world);
        let node = choose(world, &[shop, shop, HUB]);
        let duration_ms = world.random.random_range(1000..DURATION_MS_MAX);
        world.trace(format_args!("{fault:?}: shop n{shop}, node n{node}, {duration_ms} ms"));
        match fault {
            Fault::Crash => world.nodes[node].crashes_after = Some(world.random.random_range(0..10)),
            Fault::PowerOff => power_off(world, node, duration_ms),
            Fault::Outage => [HUB, shop].into_iter().for_each(|node| power_off(world, node, duration_ms)),
            Fault::Night => {
                for other in (1..world.nodes.len()).filter(|other| *other != shop) {
                    power_off(world, other, duration_ms);
                }
            }
            Fault::Partition => {
                world.nodes[node].is_cut = true;
                world.schedule(duration_ms, move |world| world.nodes[node].is_cut = false);
            }
            Fault::FullDisk => {
                world.nodes[shop].is_full = true;
                world.schedule(duration_ms, move |world| world.nodes[shop].is_full = false);
            }
            Fault::StepClock => {
                let step_ms = choose(world, &[HOUR_MS, -HOUR_MS, -6 * 365 * 24 * HOUR_MS]);
                world.nodes[node]
                    .set_clock(world.nodes[node].unix_ms().saturating_add_signed(step_ms).max(1 << 40));
                oracle.history.handle_change(world, shop);
            }
            Fault::BreakHook => world.nodes[shop].is_broken ^= true,
            Fault::Edit => {
                world.nodes[shop].trees.current.iter_mut().for_each(|tree| tree.is_edited = true);
                oracle.history.handle_change(world, shop);
            }
            Fault::Relabel => {
                let land = choose(world, &["fr", "de", "de", "none"]);
                world.trace(format_args!("land={land}"));
                world
                    .cluster
                    .change_members(|members| drop(members[shop].labels.insert("land".into(), land.into())));
                oracle.history.handle_label(world, shop, land);
            }
            Fault::RestoreShop => self.back_up_or_restore(world, oracle, shop),
            Fault::RestoreHub => {
                power_off(world, HUB, duration_ms);
                world.nodes[HUB].files.clear();
            }
        }
    }

    fn back_up_or_restore(&mut self, world: &mut World, oracle: &mut Oracle, shop: usize) {
        let Some(backup) = self.backups.remove(&shop) else {
            let node = &world.nodes[shop];
            self.backups.insert(shop, Backup { trees: node.trees.clone(), files: node.files.clone() });
            return;
        };
        world.reset(shop);
        world.nodes[shop].trees = backup.trees;
        // A backup may have only the data disk.
        if world.random.random_bool(0.5) {
            world.nodes[shop].files = backup.files;
        }
        oracle.handle_restore(world, shop);
    }
}

fn power_off(world: &mut World, node: usize, duration_ms: u64) {
    world.crash(node);
    world.schedule(duration_ms, move |world| world.start(node));
}

const KINDS: [Fault; 15] = {
    use Fault::*;
    [
        Crash,
        Crash,
        Crash,
        PowerOff,
        Outage,
        Night,
        Partition,
        FullDisk,
        StepClock,
        BreakHook,
        Edit,
        Edit,
        Relabel,
        RestoreShop,
        RestoreHub,
    ]
};
const PROBABILITY_PER_S: f64 = 0.08;
const DURATION_MS_MAX: u64 = 25_000;
const HOUR_MS: i64 = 3_600_000;
