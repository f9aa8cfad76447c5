//! Runs the members' production core in virtual time. Only its surroundings are models: consensus, gossip, the
//! dataplane, the disks and the hooks. docs/design/member.md describes them.
mod cluster;
mod dataplane;
mod hooks;
mod host;
mod links;
mod node;
mod outputs;
mod tree_dataplane;
mod trees;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

pub use cluster::{Cluster, Layout};
pub(crate) use dataplane::{Dataplane, Part};
use dwcp_member::fleet::Fleet;
use dwcp_member::runtime::Task;
use dwcp_member::{Core, Input};
pub use hooks::Behaviour;
pub use node::Node;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
pub(crate) use tree_dataplane::TreeDataplane;
pub use trees::{Build, Tree, Trees, digest};

/// The index of the first member, which is a voter.
pub const HUB: usize = 0;

/// The members, and everything between them.
pub struct World {
    /// The members.
    pub nodes: Vec<Node>,
    /// The replicated state.
    pub cluster: Cluster,
    /// What each build does when a hook loads it. The others work.
    pub behaviours: BTreeMap<Build, Behaviour>,
    /// What has happened since an observer last took these events.
    pub events: Vec<Event>,
    /// The source of all delays and choices.
    pub random: StdRng,
    /// Whether to print each event.
    pub is_traced: bool,
    dataplane: Rc<dyn Dataplane>,
    now_ms: Rc<Cell<u64>>,
    origin: Instant,
    /// By their time, and then by the sequence in which they were scheduled.
    steps: BTreeMap<(u64, u64), Box<Step>>,
    last_step: u64,
}

type Step = dyn FnOnce(&mut World);

/// Something that an oracle can judge. Each variant starts with the index of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The node has decided to switch to this order's build.
    Switching(usize, u64, Build),
    /// Its current tree has become this build.
    Exchanged(usize, Build),
    /// A part has moved local data out of its current tree, to keep it.
    EditsSaved(usize, Build),
    /// A part has deleted local data in its current tree.
    EditsDeleted(usize, Build),
    /// Its hook has started for this order.
    HookStarted(usize, u64, Build),
    /// Its hook has ended, with or without success.
    HookEnded(usize, u64, Build, bool),
    /// It has lost its power.
    Crashed(usize),
    /// It has changed the records.
    Wrote(usize),
}

impl World {
    /// Starts a member for each configuration in YAML. Their names are `n0`, `n1` and so on.
    pub(crate) fn new(seed: u64, layout: Layout, configs: &[String], dataplane: Rc<dyn Dataplane>) -> Self {
        let now_ms = Rc::new(Cell::new(0));
        let nodes: Vec<Node> =
            configs.iter().enumerate().map(|(index, yaml)| Node::new(index, yaml, &now_ms)).collect();
        let mut world = Self {
            cluster: Cluster::new(layout, &nodes),
            nodes,
            behaviours: BTreeMap::new(),
            events: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            is_traced: false,
            dataplane,
            now_ms,
            origin: Instant::now(),
            steps: BTreeMap::new(),
            last_step: 0,
        };
        (0..configs.len()).for_each(|index| world.start(index));
        world
    }

    /// The virtual time.
    pub fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    /// Takes the next step, unless that comes after `end_ms`. In that case it advances the time, and returns false.
    pub fn step_until(&mut self, end_ms: u64) -> bool {
        let Some(entry) = self.steps.first_entry().filter(|entry| entry.key().0 <= end_ms) else {
            self.now_ms.set(end_ms.max(self.now_ms()));
            return false;
        };
        self.now_ms.set(entry.key().0);
        entry.remove()(self);
        true
    }

    /// Lets time pass.
    pub fn run(&mut self, seconds: u64) {
        let end_ms = self.now_ms() + seconds * 1000;
        while self.step_until(end_ms) {}
    }

    /// The state of a member's core, unless the node is off.
    pub fn fleet(&self, index: usize) -> Option<&Fleet> {
        self.nodes[index].core.as_ref().map(Core::fleet)
    }

    /// Starts an operator's command. It has no result for as long as it runs, or if the node crashes first.
    pub fn begin<T: 'static>(
        &mut self,
        index: usize,
        command: impl AsyncFnOnce(&Rc<Fleet>) -> T + 'static,
    ) -> Rc<Cell<Option<T>>> {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        let node = &mut self.nodes[index];
        node.commands.retain(|task: &Task<()>| !task.is_finished());
        node.commands.extend(
            node.core
                .as_mut()
                .map(|core| core.start(async move |fleet| slot.set(Some(command(fleet).await)))),
        );
        self.give(index, Input::Timeout);
        result
    }

    /// Runs an operator's command to its end. Returns `None` if the node is off, or crashes first.
    pub fn command<T: 'static>(
        &mut self,
        index: usize,
        command: impl AsyncFnOnce(&Rc<Fleet>) -> T + 'static,
    ) -> Option<T> {
        let result = self.begin(index, command);
        while Rc::strong_count(&result) > 1 && self.step_until(u64::MAX) {}
        result.take()
    }

    /// Switches a node on, unless it is on.
    pub fn start(&mut self, index: usize) {
        if self.nodes[index].is_up() {
            return;
        }
        self.trace(format_args!("n{index} starts"));
        let seed = self.random.random();
        self.nodes[index].boot(self.origin, seed);
        let replica = Rc::clone(&self.nodes[index].host);
        self.give(index, Input::Replica(Some(replica)));
        self.give(index, self.cluster.state_before_catching_up());
        self.after(index, 1..1000, move |world| world.each_second(index));
    }

    /// Cuts a node's power. Only its disks survive.
    pub fn crash(&mut self, index: usize) {
        if self.nodes[index].is_up() {
            self.nodes[index].halt();
            self.cluster.handle_crash(index);
            self.note(Event::Crashed(index));
        }
    }

    /// Crashes a node, and starts it again after a few seconds.
    pub fn reset(&mut self, index: usize) {
        self.crash(index);
        let delay_ms = self.random.random_range(500..8000);
        self.schedule(delay_ms, move |world| world.start(index));
    }

    /// Prints a line of the trace.
    pub fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:8.3} {line}", self.now_ms() as f64 / 1000.0);
        }
    }

    /// Takes a step after a delay.
    pub fn schedule(&mut self, delay_ms: u64, step: impl FnOnce(&mut Self) + 'static) {
        self.last_step += 1;
        self.steps.insert((self.now_ms() + delay_ms, self.last_step), Box::new(step));
    }

    /// Takes a step of a node after a random delay, unless the node crashes first.
    pub(crate) fn after(
        &mut self,
        index: usize,
        delay_ms: std::ops::Range<u64>,
        step: impl FnOnce(&mut Self) + 'static,
    ) {
        let incarnation = self.nodes[index].incarnation;
        let delay_ms = self.random.random_range(delay_ms);
        self.schedule(delay_ms, move |world| {
            if world.nodes[index].incarnation == incarnation && world.nodes[index].is_up() {
                step(world);
            }
        });
    }

    fn dataplane(&self) -> Rc<dyn Dataplane> {
        Rc::clone(&self.dataplane)
    }

    fn note(&mut self, event: Event) {
        self.trace(format_args!("{event:?}"));
        self.events.push(event);
    }

    fn each_second(&mut self, index: usize) {
        self.after(index, 1000..1001, move |world| world.each_second(index));
        cluster::exchange(self, index);
        self.dataplane().advance(self, index);
    }

    /// Counts a step that survives a crash. Returns false if the node crashes before it learns of that step.
    pub(crate) fn survives_durable_step(&mut self, index: usize) -> bool {
        let steps = &mut self.nodes[index].crashes_after;
        let is_due = *steps == Some(0);
        *steps = steps.and_then(|steps| steps.checked_sub(1));
        if is_due {
            self.reset(index);
        }
        !is_due
    }

    /// Gives a core one input, and performs its outputs.
    pub(crate) fn give(&mut self, index: usize, input: Input) {
        let node = &mut self.nodes[index];
        let now = node.now(self.origin);
        let Some(core) = &mut node.core else { return };
        let started = Instant::now();
        core.handle(now, input);
        while let Some(output) = self.nodes[index].core.as_mut().and_then(Core::poll_output) {
            outputs::perform(self, index, output);
        }
        self.nodes[index].busy += started.elapsed();
        cluster::return_answers(self, index);
        let node = &mut self.nodes[index];
        let Some(timeout) = node.core.as_ref().and_then(Core::poll_timeout) else { return };
        if node.timeouts.insert(timeout) {
            let delay_ms = (timeout - now.instant + Duration::from_micros(999)).as_millis() as u64;
            self.after(index, delay_ms..delay_ms + 1, move |world| {
                world.nodes[index].timeouts.remove(&timeout);
                world.give(index, Input::Timeout);
            });
        }
    }
}
