//! The dataplane of the scenarios of rates and deadlines. Data is a fluid that shares each site's uplink and downlink
//! fairly. The parts run the production forwarding core, and each node runs the production steering.
mod network;
mod probe;
mod scheduler;
mod swarm;
mod traffic;

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use dwcp_member::Input;
use dwcp_member::fleet::reports::summary;
use dwcp_member::ports::Query;
use dwcp_member::swarm::{DeclaredPart, OrderKey, Presence, Role, Scan, Space};
use dwcp_swarm::Member;
pub(crate) use network::Connection;
pub use network::Variation;
use network::fair_rates;
use probe::Probe;
use rand::RngExt;
use scheduler::Scheduler;
pub(crate) use swarm::{Delivery, Timing};
use swarm::{OrderSwarm, SimulatedLink};

use crate::fleet::{Dataplane, World};

/// The dataplanes of all nodes, and the network between them. A source directory is named after its size in bytes.
pub(crate) struct FluidDataplane(RefCell<Fluid>);

/// A node's index is also its number in each swarm.
struct Fluid {
    timing: Timing,
    connections: Vec<Connection>,
    /// Since when each node has been off or cut off.
    down_since_ms: Vec<Option<u64>>,
    schedulers: Vec<Scheduler>,
    orders: BTreeMap<OrderKey, OrderSwarm>,
    probes: Vec<Probe>,
}

/// The user of a flow.
enum Owner {
    Order(OrderKey, SimulatedLink),
    /// A position in [`Fluid::probes`].
    Probe(usize),
}

/// The input of [`fair_rates`], with the owner of each flow.
struct Flows {
    owners: Vec<Owner>,
    resources: Vec<[usize; 4]>,
    capacities: Vec<f64>,
}

impl FluidDataplane {
    pub(crate) fn new(connections: Vec<Connection>, timing: Timing) -> Self {
        Self(RefCell::new(Fluid {
            timing,
            down_since_ms: vec![None; connections.len()],
            schedulers: connections.iter().map(|_| Scheduler::default()).collect(),
            connections,
            orders: BTreeMap::new(),
            probes: Vec::new(),
        }))
    }

    /// Starts the steps of the network, and schedules the outages of its connections.
    pub(crate) fn start(self: Rc<Self>, world: &mut World) {
        for (index, connection) in self.0.borrow().connections.iter().enumerate() {
            for outage in &connection.outages {
                let delay_ms = |at_s: f64| ((at_s * 1000.0) as u64).saturating_sub(world.now_ms());
                for (delay_ms, is_cut) in [(delay_ms(outage.start), true), (delay_ms(outage.end), false)] {
                    world.schedule(delay_ms, move |world| world.nodes[index].is_cut = is_cut);
                }
            }
        }
        self.schedule_step(world);
    }

    /// What each node has really done in an order, whatever its core believes. `None` until a part has started.
    pub(crate) fn deliveries(&self, key: OrderKey) -> Option<Ref<'_, [Delivery]>> {
        Ref::filter_map(self.0.borrow(), |fluid| Some(&fluid.orders.get(&key)?.deliveries[..])).ok()
    }

    fn schedule_step(self: Rc<Self>, world: &mut World) {
        let step_ms = self.0.borrow().timing.step_ms;
        world.schedule(step_ms, move |world| {
            // A core may declare parts when it gets an input, so the model must not be borrowed then.
            let inputs = self.0.borrow_mut().step(world);
            inputs.into_iter().for_each(|(index, input)| world.give(index, input));
            self.schedule_step(world);
        });
    }
}

impl Dataplane for FluidDataplane {
    fn handle_declaration(&self, world: &mut World, index: usize, ended: Vec<DeclaredPart>) {
        let orders = &mut self.0.borrow_mut().orders;
        for part in ended {
            if let Some(swarm) = orders.get_mut(&part.key) {
                swarm.end_part(world.now_ms(), index as Member);
            }
        }
    }

    fn advance(&self, world: &mut World, index: usize) {
        let fluid = &mut *self.0.borrow_mut();
        let now_ms = world.now_ms();
        for (key, part) in &world.nodes[index].host.memory.borrow().parts {
            let declared = &part.declared;
            let source_path =
                if declared.role == Role::Receiver { &declared.remote_path } else { &declared.path.path };
            let new = || OrderSwarm::new(size_of_source(source_path), fluid.connections.len(), fluid.timing);
            let swarm = fluid.orders.entry(*key).or_insert_with(new);
            swarm.apply(now_ms, index as Member, declared, || world.random.random());
        }
    }

    fn query(&self, world: &mut World, index: usize, query: Query) {
        let completion = match query {
            Query::Probe(peer, direction, duration, reply) => {
                let probe = Probe::new(index, member_named(&peer).into(), direction, duration, reply);
                return self.0.borrow_mut().probes.push(probe);
            }
            Query::Scan(source, _, reply) | Query::ScanWhole(source, _, reply) => reply.with(Ok(Scan {
                bytes: size_of_source(&source.path),
                files: 1,
                is_directory: true,
                coded_thousandths: 1000,
                stamp: 0,
            })),
            Query::FindFiles(.., reply) => reply.with(Ok(Presence { files: 1, lost: 0, is_vacant: false })),
            Query::Space(_, reply) => reply.with(Ok(Space { free_bytes: u64::MAX, total_bytes: u64::MAX })),
            Query::Locate(path, _, reply) => {
                reply.with(Ok(format!("/{}", String::from_utf8_lossy(&path.path))))
            }
            _ => panic!("no scenario makes this query"),
        };
        world.after(index, 1..10, move |world| world.give(index, Input::Completed(completion)));
    }

    fn set_partners(&self, world: &mut World, index: usize, key: OrderKey, upstream: Vec<String>) {
        if let Some(swarm) = self.0.borrow_mut().orders.get_mut(&key) {
            swarm.set_partners(world.now_ms(), index as Member, &upstream);
        }
    }
}

impl Fluid {
    /// Moves the data of the step that ends now. Returns the inputs for the cores, each with the index of its node.
    fn step(&mut self, world: &World) -> Vec<(usize, Input)> {
        let (now_ms, step_ms) = (world.now_ms(), self.timing.step_ms);
        let is_due = |period_ms: u64| now_ms % period_ms < step_ms;
        for (since_ms, node) in self.down_since_ms.iter_mut().zip(&world.nodes) {
            *since_ms = (node.is_cut || !node.is_up()).then(|| since_ms.unwrap_or(now_ms));
        }
        let Flows { owners, resources, capacities } = self.flows(now_ms);
        for (owner, rate) in owners.into_iter().zip(fair_rates(&resources, capacities)) {
            let bytes = rate * step_ms as f64 / 1000.0;
            match owner {
                Owner::Order(key, link) => {
                    self.orders.get_mut(&key).expect("no order is removed").send(now_ms, link, bytes);
                }
                Owner::Probe(position) => self.probes[position].handle_step(step_ms, bytes),
            }
        }
        for swarm in self.orders.values_mut() {
            if is_due(TICK_MS) {
                swarm.tick(now_ms, &self.down_since_ms);
            }
            swarm.deliver(now_ms);
        }
        let ended = self.probes.extract_if(.., |probe| probe.is_over());
        let mut inputs: Vec<_> =
            ended.map(|probe| (probe.prober, Input::Completed(probe.finish(self.timing.rtt_ms)))).collect();
        let period_ms = is_due(REPORT_INTERVAL_MS).then_some(REPORT_INTERVAL_MS);
        for index in 0..world.nodes.len() {
            if self.report(world, index, period_ms) {
                inputs.push((index, Input::PartsChanged));
            }
            if period_ms.is_some() {
                self.schedule(world, index);
            }
        }
        inputs
    }

    /// The resources are each site's uplink and downlink, then two without a limit, and then the caps of the parts.
    fn flows(&self, now_ms: u64) -> Flows {
        let rates = |(connection, down_since_ms): (&Connection, &Option<u64>)| match down_since_ms {
            Some(_) => [0.0; 2],
            None => connection.rates(now_ms as f64 / 1000.0),
        };
        let mut capacities: Vec<f64> =
            self.connections.iter().zip(&self.down_since_ms).flat_map(rates).collect();
        let unlimited = capacities.len();
        capacities.extend([f64::INFINITY; 2]);
        let (mut owners, mut resources) = (Vec::new(), Vec::new());
        for (position, probe) in self.probes.iter().enumerate() {
            owners.push(Owner::Probe(position));
            resources.push([2 * probe.from, 2 * probe.to + 1, unlimited, unlimited + 1]);
        }
        for (key, swarm) in self.orders.iter().filter(|(_, swarm)| swarm.busy_links().next().is_some()) {
            let caps = capacities.len();
            capacities.extend(swarm.caps());
            for link in swarm.busy_links() {
                let (uplink, downlink) = (2 * usize::from(link.from), 2 * usize::from(link.to) + 1);
                owners.push(Owner::Order(*key, link));
                resources.push([uplink, downlink, caps + uplink, caps + downlink]);
            }
        }
        Flows { owners, resources, capacities }
    }

    /// Reports a node's parts: all of them if a period of measurement has ended, and otherwise those with a new state.
    /// Returns whether a state has changed.
    fn report(&mut self, world: &World, index: usize, period_ms: Option<u64>) -> bool {
        let member = index as Member;
        let mut has_changed = false;
        for (key, part) in &mut world.nodes[index].host.memory.borrow_mut().parts {
            let Some(swarm) = self.orders.get_mut(key) else { continue };
            if let Some(period_ms) = period_ms {
                swarm.measure(member, period_ms);
            }
            let is_new = swarm.state(member) != part.state();
            if is_new || period_ms.is_some() {
                part.status = swarm.status(member);
            }
            has_changed |= is_new;
        }
        has_changed
    }

    /// Runs one round of a node's scheduler, and applies its caps.
    fn schedule(&mut self, world: &World, index: usize) {
        let node = &world.nodes[index];
        let parts = &node.host.memory.borrow().parts;
        let Some(fleet) = world.fleet(index).filter(|_| !parts.is_empty()) else {
            // Steering forgets its measurements once it has no claim.
            self.schedulers[index] = Scheduler::default();
            return;
        };
        let caps = self.schedulers[index].run(node.unix_ms(), &summary(fleet), parts);
        for key in parts.keys() {
            if let Some(swarm) = self.orders.get_mut(key) {
                swarm.set_caps(index as Member, caps.get(key).copied().unwrap_or_default());
            }
        }
    }
}

/// The number of the member with this name.
fn member_named(name: &str) -> Member {
    name[1..].parse().expect("the members are called n0, n1 and so on")
}

fn size_of_source(path: &[u8]) -> u64 {
    let size = String::from_utf8_lossy(path).split('/').find_map(|name| name.parse().ok());
    size.expect("a source directory is named after its size")
}

/// The intervals of the dataplane's swarm thread.
const TICK_MS: u64 = 100;
const REPORT_INTERVAL_MS: u64 = 500;
