//! The sites and their running orders, advanced in steps. Once a second it does what each node's control does: it
//! meters the links, plans the partners and schedules the links. All nodes see the same facts without delay.
use dwcp_orchestration::calendar::{Calendar, Demand, LinkReport, Member, Meter};
use dwcp_orchestration::planner::Node;
use dwcp_orchestration::quote::{Direction, LinkProbe, probe_rounds};
use dwcp_scheduler::steering::{CAP_MIN_BYTES_PER_S, Steering};
use dwcp_scheduler::{Deadline, Job, Path, Priority, Queue, Rule, Weights};

use crate::fluid::network::{Connection, fair_rates};
use crate::fluid::swarm::{OrderSwarm, Shape, SimulatedLink, Timing, name};

pub(crate) struct World {
    pub(crate) orders: Vec<Order>,
    nodes: Vec<Control>,
    timing: Timing,
    now_ns: u64,
}

pub(crate) struct Order {
    /// It is refreshed once a second.
    pub(crate) demand: Demand,
    pub(crate) swarm: OrderSwarm,
}

/// One site's connection and its control's state. Arrays have the uplink and then the downlink.
struct Control {
    connection: Connection,
    meters: [Meter; 2],
    schedulers: [Steering; 2],
    report: LinkReport,
}

/// A link of an order that has data to send.
struct Flow {
    order: usize,
    link: SimulatedLink,
}

impl World {
    pub(crate) fn new(connections: Vec<Connection>, timing: Timing) -> Self {
        let control = |connection: Connection| Control {
            report: LinkReport { forwards: connection.site.forwards, ..LinkReport::default() },
            connection,
            meters: Default::default(),
            schedulers: Default::default(),
        };
        Self { orders: Vec::new(), nodes: connections.into_iter().map(control).collect(), timing, now_ns: 0 }
    }

    pub(crate) fn now_s(&self) -> f64 {
        self.now_ns as f64 / 1e9
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ns / 1_000_000
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        let member =
            |site| Member { name: name(site), site: name(site), report: self.nodes[site].report.clone() };
        (0..self.nodes.len()).map(member).collect()
    }

    pub(crate) fn is_silent(&self, member: &str) -> bool {
        self.nodes[site_of(member)].is_silent(self.now_s())
    }

    pub(crate) fn start(&mut self, shape: &Shape, demand: Demand) {
        let swarm = OrderSwarm::new(shape, |site| self.nodes[site].report.forwards, self.timing, self.now_ns);
        self.orders.push(Order { demand, swarm });
        self.plan();
    }

    /// Runs the probes that `demand` needs. They compete with the running orders, but take no time.
    pub(crate) fn probe(&mut self, demand: &Demand) {
        if demand.is_worth_probing() {
            self.probe_direction(demand, Direction::Uplink);
            self.probe_direction(demand, Direction::Downlink);
        }
    }

    fn probe_direction(&mut self, demand: &Demand, direction: Direction) {
        let mut members = self.members();
        members.retain(|member| !self.is_silent(&member.name));
        let now_s = self.now_s();
        for round in probe_rounds(&members, demand, direction) {
            let (_, mut flows, mut capacities) = self.flows();
            let unlimited = capacities.len();
            capacities.extend([f64::INFINITY; 2]);
            for LinkProbe { member, direction, partners } in &round {
                for partner in partners {
                    let (from, to) =
                        if *direction == Direction::Uplink { (member, partner) } else { (partner, member) };
                    flows.push([2 * site_of(from), 2 * site_of(to) + 1, unlimited, unlimited + 1]);
                }
            }
            let rates = fair_rates(&flows, capacities);
            for probe in &round {
                let (site, direction) = (site_of(&probe.member), probe.direction as usize);
                let crossing =
                    flows.iter().zip(&rates).filter(|(flow, _)| flow[direction] == 2 * site + direction);
                let rate: f64 = crossing.map(|(_, rate)| rate).sum();
                if rate > 0.0 {
                    self.nodes[site].meters[direction].handle_probe(now_s, rate);
                }
            }
        }
        self.nodes.iter_mut().for_each(|node| node.publish(now_s));
    }

    pub(crate) fn step(&mut self) {
        let is_due = |now_ns: u64, period_ns: u64| now_ns % period_ns < self.timing.step_ns;
        let end_ns = self.now_ns + self.timing.step_ns;
        let (ticks, reports_progress, controls) =
            (is_due(self.now_ns, TICK_NS), is_due(self.now_ns, SECOND_NS / 2), is_due(end_ns, SECOND_NS));
        let now_s = self.now_s();
        for Order { swarm, .. } in &mut self.orders {
            for member in (0..swarm.parts.len()).filter(|_| ticks) {
                let down_for_s = self.nodes[swarm.parts[member].site].connection.down_for_s(now_s);
                swarm.parts[member].is_down = down_for_s.is_some();
                if down_for_s.is_some_and(|seconds| seconds >= LINK_TIMEOUT_S) {
                    swarm.cut(self.now_ns, member as u16);
                }
            }
            if ticks {
                swarm.tick(self.now_ns);
            }
            swarm.deliver(self.now_ns);
        }
        let (owners, flows, capacities) = self.flows();
        let step_s = self.timing.step_ns as f64 / 1e9;
        for (flow, rate) in owners.iter().zip(fair_rates(&flows, capacities)) {
            self.orders[flow.order].swarm.send(end_ns, flow.link, rate * step_s, reports_progress);
        }
        self.now_ns = end_ns;
        if controls {
            self.schedule();
            self.plan();
        }
    }

    /// The busy links, the resources that each crosses, and the capacities of the resources: the sites' links, followed
    /// by the caps of the parts.
    fn flows(&self) -> (Vec<Flow>, Vec<[usize; 4]>, Vec<f64>) {
        let mut capacities: Vec<f64> =
            self.nodes.iter().flat_map(|node| node.connection.rates(self.now_s())).collect();
        let (mut owners, mut flows) = (Vec::new(), Vec::new());
        for (order, Order { swarm, .. }) in self.orders.iter().enumerate() {
            let caps = capacities.len();
            capacities.extend(
                swarm.parts.iter().flat_map(|part| part.caps.map(|cap| cap.unwrap_or(f64::INFINITY))),
            );
            for link in swarm.busy_links() {
                let (from, to) = (usize::from(link.from), usize::from(link.to));
                flows.push([
                    2 * swarm.parts[from].site,
                    2 * swarm.parts[to].site + 1,
                    caps + 2 * from,
                    caps + 2 * to + 1,
                ]);
                owners.push(Flow { order, link });
            }
        }
        (owners, flows, capacities)
    }

    /// Meters and schedules every link.
    fn schedule(&mut self) {
        let (now_s, now_ms) = (self.now_s(), self.now_ms());
        let mut parts: Vec<Vec<(usize, usize)>> = vec![Vec::new(); self.nodes.len()];
        for (index, Order { demand, swarm }) in self.orders.iter_mut().enumerate() {
            swarm.parts.iter().enumerate().for_each(|(member, part)| parts[part.site].push((index, member)));
            for part in &swarm.parts[1..] {
                demand.bytes_left.insert(name(part.site), swarm.bytes_left(part));
            }
        }
        let calendar = Calendar::new(now_ms, &self.members());
        for (site, (node, parts)) in self.nodes.iter_mut().zip(parts).enumerate() {
            for direction in 0..2 {
                let mut queue = Queue { uplink: UNLIMITED, ..Queue::default() };
                let mut claims = Vec::new();
                let mut paths = Vec::new();
                let mut total_bytes = 0.0;
                for &(order, member) in &parts {
                    let Order { demand, swarm } = &mut self.orders[order];
                    let part = &mut swarm.parts[member];
                    let bytes = std::mem::take(&mut part.recent_bytes[direction]);
                    let was_capped = part.caps[direction].take().is_some();
                    total_bytes += bytes;
                    // Control leaves out a part that could move data and does not.
                    if bytes == 0.0 && !was_capped {
                        continue;
                    }
                    let bytes_left = match direction {
                        0 => calendar.uplink_bytes(&name(site), demand),
                        _ => demand.bytes_left.get(&name(site)).map_or(0.0, |bytes| *bytes as f64),
                    };
                    node.schedulers[direction].record(&demand.id.to_string(), bytes);
                    queue.jobs.push(claim(demand, paths.len(), bytes_left, now_ms));
                    queue.paths.push(Path { link: UNLIMITED, contention: 0.0 });
                    paths.push(demand.id.to_string());
                    claims.push((order, member));
                }
                node.meters[direction].handle_traffic(now_s, total_bytes);
                let shares =
                    node.schedulers[direction].step(now_s, &queue, &paths, &Rule::Index(Weights::HEURISTIC));
                for ((order, member), share) in claims.into_iter().zip(shares) {
                    let cap = share.cap.map(|cap| cap.max(CAP_MIN_BYTES_PER_S as f64));
                    self.orders[order].swarm.parts[member].caps[direction] = cap;
                }
            }
            node.publish(now_s);
        }
    }

    fn plan(&mut self) {
        let now_s = self.now_s();
        let node = |site: usize| {
            let node = Some(&self.nodes[site]).filter(|node| !node.is_silent(now_s))?;
            Some(Node {
                name: name(site),
                site: name(site),
                region: (site % REGIONS).to_string(),
                uplink_bytes_per_s: node.report.uplink.planning_bytes_per_s,
                downlink_bytes_per_s: node.report.downlink.planning_bytes_per_s,
                forwards: node.report.forwards,
                reach: dwcp_orchestration::planner::Reach::Dialable,
                is_complete: false,
            })
        };
        self.orders.iter_mut().for_each(|order| order.swarm.plan(self.now_ns, node));
    }
}

impl Control {
    fn publish(&mut self, now_s: f64) {
        [self.report.uplink, self.report.downlink] =
            self.meters.each_mut().map(|meter| meter.report(now_s, None, Vec::new(), 0));
    }

    fn is_silent(&self, now_s: f64) -> bool {
        self.connection.down_for_s(now_s).is_some_and(|seconds| seconds >= SILENT_AFTER_S)
    }
}

/// An order's part as a job on its own path.
fn claim(demand: &Demand, path: usize, bytes_left: f64, now_ms: u64) -> Job {
    let deadline = |at_ms: u64| Deadline {
        due_in_s: (at_ms as f64 - now_ms as f64) / 1000.0,
        is_promised: demand.is_promised,
    };
    Job {
        path,
        priority: Priority::from_weight(demand.weight),
        bytes_left,
        bytes_total: bytes_left,
        rate_max: f64::INFINITY,
        deadline: demand.deadline_ms.map(deadline),
    }
}

/// A new order without a deadline.
pub(crate) fn demand(id: u64, shape: &Shape) -> Demand {
    Demand {
        id,
        sources: vec![name(shape.sites[0])],
        bytes_left: shape.sites[1..].iter().map(|&site| (name(site), shape.bytes)).collect(),
        weight: Priority::Normal.weight(),
        deadline_ms: None,
        is_promised: false,
        is_paused: false,
    }
}

fn site_of(member: &str) -> usize {
    member[1..].parse().expect("every name comes from `name`")
}

const UNLIMITED: dwcp_scheduler::LinkCapacity =
    dwcp_scheduler::LinkCapacity { rate: f64::INFINITY, forecast: None };
const SECOND_NS: u64 = 1_000_000_000;
const TICK_NS: u64 = SECOND_NS / 10;
const LINK_TIMEOUT_S: f64 = 4.0;
const SILENT_AFTER_S: f64 = 5.0;
const REGIONS: usize = 3;
