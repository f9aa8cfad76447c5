//! Seeded runs of a hub and its shops, in which two operators manage releases while faults occur. An oracle checks the
//! invariants of docs/design/releases.md. At the end, the suggested commands must bring every site to its release.
mod commands;
mod faults;
mod operator;
mod oracle;
pub mod previews;
mod recovery;

use std::collections::BTreeMap;
use std::rc::Rc;

pub use commands::{Command, PATH};
use operator::Operator;
use oracle::Oracle;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use crate::fleet::{HUB, Layout, Tree, TreeDataplane, World};

/// The result of one run.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The first instance of each kind of violation.
    pub violations: BTreeMap<&'static str, String>,
    /// How often each situation has occurred.
    pub situations: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Notes a violation unless `holds`.
    fn require(
        &mut self,
        world: &World,
        holds: bool,
        violation: &'static str,
        subject: impl std::fmt::Debug,
    ) {
        if !holds && !self.violations.contains_key(violation) {
            world.trace(format_args!("VIOLATION: {violation}: {subject:?}"));
            self.violations.insert(violation, format!("at {} ms: {subject:?}", world.now_ms()));
        }
    }

    fn count(&mut self, situation: &'static str) {
        *self.situations.entry(situation).or_default() += 1;
    }
}

/// Members with these configurations in YAML, whose dataplanes carry releases.
pub fn world(seed: u64, layout: Layout, configs: &[String]) -> World {
    World::new(seed, layout, configs, Rc::new(TreeDataplane))
}

/// A hub that exports its builds, and shops that have a hook and the label `land=fr`.
pub fn shops(seed: u64, layout: Layout, count: usize) -> World {
    let mut configs = vec![SHOP.to_owned(); count + 1];
    configs[HUB] = "exports: [{name: builds, path: /builds, access: read}]".to_owned();
    let mut world = world(seed, layout, &configs);
    world.cluster.change_members(|members| {
        members[1..].iter_mut().for_each(|shop| shop.labels = [("land".to_owned(), "fr".to_owned())].into());
    });
    world.run(3);
    world
}

/// Runs one seed. With `is_traced`, it prints what happens.
pub fn run(seed: u64, is_traced: bool) -> Report {
    let layout = if seed.is_multiple_of(2) { Layout::OneVoter } else { Layout::ManyVoters };
    let mut world = shops(seed, layout, 2 + (seed / 2 % 4) as usize);
    world.is_traced = is_traced;
    if world.random.random_bool(0.3) {
        world.nodes[1..].iter_mut().for_each(|shop| shop.trees.current = Some(Tree::default()));
    }
    let mut run = Run {
        oracle: Oracle::new(&world),
        operators: [Operator::new(&mut world), Operator::new(&mut world)],
        world,
    };
    let mut faults = faults::Faults::draw(&mut run.world);
    for _ in 0..DURATION_S {
        for operator in &mut run.operators {
            operator.act(&mut run.world, &mut run.oracle);
        }
        faults.inject(&mut run.world, &mut run.oracle);
        run.pass(1);
    }
    recovery::recover(&mut run);
    run.oracle.report
}

struct Run {
    world: World,
    oracle: Oracle,
    operators: [Operator; 2],
}

impl Run {
    /// Lets time pass under the oracle's observation.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let end_ms = self.world.now_ms() + 1000;
            loop {
                for event in std::mem::take(&mut self.world.events) {
                    self.oracle.handle_event(&self.world, event);
                }
                for operator in &mut self.operators {
                    operator.take_result(&self.world, &mut self.oracle);
                }
                if !self.world.step_until(end_ms) {
                    break;
                }
            }
            self.oracle.handle_second(&self.world);
        }
    }
}

fn choose<T: Copy>(world: &mut World, items: &[T]) -> T {
    *items.choose(&mut world.random).expect("there is a choice")
}

fn any_shop(world: &mut World) -> usize {
    world.random.random_range(1..world.nodes.len())
}

const SHOP: &str = "fleet: {previous_releases: 1}\nexports: [{name: till, path: /till, access: write, members: n0, hook: /reload}]";
const DURATION_S: u64 = 80;
