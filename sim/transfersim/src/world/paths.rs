//! Drives each node's path table, as the dataplane's connector and workers do. Two nodes are joined by one or two links,
//! and a node has one address on each.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use dwcp_abi::ipc::PathFault;
use dwcp_abi::wire::FrameKind;
use dwcp_engine::paths::{
    Arrival, FailedDials, LaneDecision, PathOutput, PeerPlan, Requester, Route, Uplink, Usage,
};
use dwcp_engine::{Input, PathRole, PathUse, PeerId, Time};

use super::{Event, NOTICE_DELAY_MAX, World};
use crate::node::Dial;
use crate::op::Completion;
use crate::scenario::{MS, SECOND};

impl World {
    pub(super) fn configure_paths(&mut self, node: usize) {
        let links = if self.is_hostile(node) { 1 } else { self.scenario.links };
        let plan = |peer: usize| {
            let route = |link| Route::Direct {
                address: SocketAddr::new(address(peer, link), 9000).to_string(),
                uplink: self.uplink(link),
            };
            PeerPlan {
                identity: Some([peer as u8; 32]),
                routes: (0..links).map(route).collect(),
                lanes_max: self.scenario.lanes_max,
                ..PeerPlan::default()
            }
        };
        let plans = (0..self.nodes.len())
            .filter(|&peer| peer != node)
            .map(|peer| (PeerId(peer as u16), plan(peer)))
            .collect();
        self.nodes[node].paths.configure(self.now, plans);
    }

    fn uplink(&self, link: usize) -> Option<Uplink> {
        (link == 1 && self.scenario.has_standby).then(|| Uplink {
            name: "spare".into(),
            interface: None,
            source: None,
            is_standby: true,
            limit_bytes_per_s: 0,
        })
    }

    pub(super) fn want_lanes(&mut self, node: usize, worker: usize, peer: PeerId, lanes: u16) {
        let lanes = lanes.min(self.scenario.lanes_max);
        self.nodes[node].paths.want(self.now, peer, Usage::Jobs, Requester::Engine(worker as u16), lanes);
        self.perform_path_outputs(node);
    }

    /// Removes all paths, which stops all dialling.
    pub(super) fn stop_dialling(&mut self) {
        for node in &mut self.nodes {
            node.paths.configure(self.now, BTreeMap::new());
            node.dials.clear();
        }
    }

    fn perform_path_outputs(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].paths.poll_output() {
            match output {
                PathOutput::Dial { path, route, label, usage, lanes } => {
                    let first = SocketAddr::new(address(path.peer.0.into(), 0), 9000).to_string();
                    let link =
                        usize::from(!matches!(route, Route::Direct { address, .. } if address == first));
                    for _ in 0..lanes {
                        let number = self.nodes[node].number();
                        self.nodes[node].dials.insert(
                            number,
                            (Dial { path, link, label, deadline: self.now + CONNECT_TIMEOUT }, usage),
                        );
                        let after = 2 * self.scenario.delay + self.rng.below(20 * MS);
                        self.after(after, Event::Dialled { node, number });
                    }
                }
                PathOutput::CancelDials { path } => {
                    self.nodes[node].dials.retain(|_, (dial, _)| dial.path != path)
                }
                PathOutput::NoLane { peer, .. } => (0..self.nodes[node].workers.len())
                    .for_each(|worker| self.complete(node, worker, Completion::DialFailed { peer })),
                PathOutput::Forget { .. } | PathOutput::Changed { .. } => {}
            }
        }
    }

    pub(super) fn dialled(&mut self, node: usize, number: u64) {
        let Some(&(dial, usage)) = self.nodes[node].dials.get(&number) else {
            return;
        };
        if !self.nodes[node].up {
            return;
        }
        let is_cut = self.is_cut(dial.link);
        if is_cut && self.now < dial.deadline {
            // The kernel repeats the SYN.
            return self.after(SECOND, Event::Dialled { node, number });
        }
        self.nodes[node].dials.remove(&number);
        let peer = usize::from(dial.path.peer.0);
        let is_faulty = self.faults_on() && self.rng.chance(self.scenario.dial_failures);
        if !self.nodes[peer].up || is_faulty || is_cut || self.now < self.outage_until {
            let failed = FailedDials {
                path: dial.path,
                usage,
                lanes: 1,
                fault: PathFault::Unreachable,
                text: String::new(),
            };
            self.nodes[node].paths.handle_failed(self.now, failed);
        } else {
            self.establish(node, dial, usage);
        }
        self.perform_path_outputs(node);
    }

    fn establish(&mut self, node: usize, dial: Dial, usage: Usage) {
        let Dial { path, link, label, .. } = dial;
        let peer = usize::from(path.peer.0);
        let arrival = Arrival {
            label: Some(label),
            instance: self.nodes[node].instance,
            remote: address(node, link),
            uplink: self.uplink(link),
            follows_routing_table: true,
        };
        let dialled =
            self.nodes[node].paths.handle_dialled(self.now, path, usage, address(peer, link), Some(label));
        // The table closes a standby lane that has only been quicker than the other link.
        let Some(dialled) = dialled else { return };
        let accepted = self.nodes[peer].paths.handle_accepted(self.now, PeerId(node as u16), usage, &arrival);
        let tickets = [dialled, accepted.expect("the acceptor has a path for the link")];
        if usage == Usage::Jobs {
            return self.connect([node, peer], link, tickets);
        }
        for (end, ticket) in [node, peer].into_iter().zip(tickets) {
            self.nodes[end].release(self.now, ticket);
        }
    }

    fn is_cut(&self, link: usize) -> bool {
        self.scenario.cut.as_ref().is_some_and(|(cut, during)| *cut == link && during.contains(&self.now))
    }

    /// Reports a node's lanes to its table, runs the table's timers, and follows its decisions.
    pub(super) fn tend_paths(&mut self, node: usize) {
        let lanes = self.nodes[node].workers.iter().flat_map(|worker| worker.lanes.iter().flatten());
        let open: Vec<_> = lanes
            .filter(|lane| lane.up && !lane.closing)
            .map(|lane| (lane.connection, lane.side, lane.ticket))
            .collect();
        let now = self.now;
        for &(connection, side, ticket) in &open {
            let counters = self.connections[connection].counters(side, 2 * self.scenario.delay);
            let observation =
                self.end_lane(connection, side).expect("the lane is open").watch.observe(now, counters);
            self.nodes[node].paths.handle_observation(now, ticket, &observation);
        }
        self.nodes[node].paths.handle_time(now);
        self.perform_path_outputs(node);
        if self.is_hostile(node) {
            return;
        }
        for (connection, side, ticket) in open {
            if !self.nodes[node].paths.has_several(ticket.path.peer) {
                continue;
            }
            let end = self.connections[connection].ends[side];
            let decision = self.nodes[node].paths.decision(now, ticket);
            if !matches!(decision, LaneDecision::Use | LaneDecision::Hold) {
                self.notice(connection, side);
                self.kill(
                    connection,
                    if decision == LaneDecision::Failed { NOTICE_DELAY_MAX } else { SECOND },
                );
                continue;
            }
            let usage = self.path_use(connection, decision);
            let state = &mut self.nodes[node];
            let engine = &mut state.workers[end.worker].engine;
            engine.handle(now, Input::PathUse { path: ticket.path, usage });
            if state.paths.needs_ping(
                now,
                ticket.path,
                decision == LaneDecision::Use && engine.has_job_with(ticket.path.peer),
            ) {
                engine.handle(
                    now,
                    Input::SendFrame { lane: end.lane, kind: FrameKind::Ping, payload: &[0; 8] },
                );
            }
            self.wake(node, end.worker);
        }
    }

    /// What rate control would say about the path of a connection.
    fn path_use(&self, connection: usize, decision: LaneDecision) -> PathUse {
        let rate = self.scenario.lane_bytes_per_s(self.connections[connection].link)
            * u64::from(self.scenario.streams);
        PathUse {
            role: if decision == LaneDecision::Use { PathRole::Main } else { PathRole::Held },
            bytes_per_s: self.scenario.has_known_rates.then_some(rate),
            rtt_ns: 2 * self.scenario.delay,
        }
    }
}

fn address(node: usize, link: usize) -> IpAddr {
    [10, 0, link as u8, node as u8].into()
}

const CONNECT_TIMEOUT: Time = 30 * SECOND;
