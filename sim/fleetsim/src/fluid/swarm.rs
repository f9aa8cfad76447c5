//! One order: the real forwarding core of each participant, and the links between them. Pieces have no payload.
use std::collections::{BTreeMap, VecDeque};

use dwcp_orchestration::planner::{self, Node};
use dwcp_swarm::{Config, Input, Item, Member, Output, Role, Swarm};

/// The participants of one order. They are numbered from 0, which is the source.
pub(crate) struct OrderSwarm {
    pub(crate) parts: Vec<SimulatedPart>,
    seed: u64,
    pieces: u32,
    piece_bytes: f64,
    rtt_ns: u64,
    /// The delay of a message. It is zero if it is much shorter than a step.
    delay_ns: u64,
    /// The items that wait on each link.
    links: BTreeMap<SimulatedLink, VecDeque<Upload>>,
    /// In the order of arrival.
    messages: VecDeque<Message>,
    /// The input of the last plan.
    planned: Vec<Node>,
}

pub(crate) struct SimulatedPart {
    pub(crate) site: usize,
    core: Swarm,
    forwards: bool,
    pub(crate) is_down: bool,
    /// The leased caps, and the bytes since they were last set, for sending and for receiving.
    pub(crate) caps: [Option<f64>; 2],
    pub(crate) recent_bytes: [f64; 2],
    pub(crate) sent_bytes: f64,
    pub(crate) completed_s: Option<f64>,
}

/// The direction in which data flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SimulatedLink {
    pub(crate) from: Member,
    pub(crate) to: Member,
}

struct Upload {
    item: Item,
    bytes_left: f64,
}

struct Message {
    at_ns: u64,
    to: Member,
    /// The message is lost if this link closes.
    link: SimulatedLink,
    input: Input,
}

/// The length of a step, and the RTT between any two sites.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) step_ns: u64,
    pub(crate) rtt_ns: u64,
}

/// The fixed properties of an order.
pub(crate) struct Shape {
    pub(crate) seed: u64,
    /// The source, then the receivers.
    pub(crate) sites: Vec<usize>,
    pub(crate) bytes: u64,
    pub(crate) pieces: u32,
}

impl OrderSwarm {
    pub(crate) fn new(shape: &Shape, forwards: impl Fn(usize) -> bool, timing: Timing, now_ns: u64) -> Self {
        let part = |member: Member, site: usize| SimulatedPart {
            site,
            core: Swarm::new(Config {
                role: if member == 0 { Role::Source } else { Role::Receiver },
                source: Some(0),
                rank: member.saturating_sub(1),
                forwards: forwards(site),
                seed: shape.seed << 16 | u64::from(member),
            }),
            forwards: forwards(site),
            is_down: false,
            caps: [None; 2],
            recent_bytes: [0.0; 2],
            sent_bytes: 0.0,
            completed_s: None,
        };
        let mut swarm = Self {
            parts: (0..).zip(&shape.sites).map(|(member, &site)| part(member, site)).collect(),
            seed: shape.seed,
            pieces: shape.pieces,
            piece_bytes: shape.bytes as f64 / f64::from(shape.pieces),
            rtt_ns: timing.rtt_ns,
            delay_ns: if timing.rtt_ns < timing.step_ns { 0 } else { timing.rtt_ns / 2 },
            links: BTreeMap::new(),
            messages: VecDeque::new(),
            planned: Vec::new(),
        };
        swarm.handle(now_ns, 0, Input::Stored { first: 0, count: shape.pieces });
        for member in swarm.members() {
            let others = swarm.members().filter(|&other| other != member).collect();
            swarm.handle(now_ns, member, Input::Participants(others));
            swarm.handle(
                now_ns,
                member,
                Input::Manifest { segments: 1, pieces: shape.pieces, is_complete: true },
            );
        }
        swarm
    }

    pub(crate) fn bytes_left(&self, part: &SimulatedPart) -> u64 {
        (f64::from(self.pieces - part.core.pieces_held()) * self.piece_bytes) as u64
    }

    /// Runs the planner if its input has changed. `node` describes a site, unless it is silent.
    pub(crate) fn plan(&mut self, now_ns: u64, node: impl Fn(usize) -> Option<Node>) {
        let describe =
            |part: &SimulatedPart| Some(Node { is_complete: part.completed_s.is_some(), ..node(part.site)? });
        let nodes: Vec<Node> = self.parts.iter().filter_map(describe).collect();
        if nodes == self.planned {
            return;
        }
        let names: Vec<String> = self.parts.iter().map(|part| name(part.site)).collect();
        let plan = planner::plan(self.seed, &names[..1], &nodes);
        for member in self.members() {
            let upstream = plan.partners(&names[usize::from(member)]).upstream;
            let partners = self.members().filter(|&other| upstream.contains(&names[usize::from(other)]));
            self.handle(now_ns, member, Input::Partners(partners.collect()));
        }
        self.planned = nodes;
    }

    pub(crate) fn tick(&mut self, now_ns: u64) {
        for member in self.members() {
            if !self.parts[usize::from(member)].is_down {
                self.handle(now_ns, member, Input::Tick);
            }
        }
    }

    /// Closes the links of a participant that has been silent for too long.
    pub(crate) fn cut(&mut self, now_ns: u64, member: Member) {
        let links: Vec<SimulatedLink> =
            self.links.keys().copied().filter(|it| it.from == member || it.to == member).collect();
        for link in links {
            self.close(now_ns, link);
            self.handle(now_ns, link.to, Input::Disconnected { to: link.from });
        }
    }

    pub(crate) fn deliver(&mut self, now_ns: u64) {
        while let Some(Message { to, input, .. }) = self.messages.pop_front_if(|it| it.at_ns <= now_ns) {
            self.handle(now_ns, to, input);
        }
    }

    /// The links that have data to send.
    pub(crate) fn busy_links(&self) -> impl Iterator<Item = SimulatedLink> {
        self.links.iter().filter(|(_, queue)| !queue.is_empty()).map(|(link, _)| *link)
    }

    /// Sends up to `budget` bytes on a link, in the step that ends at `now_ns`.
    pub(crate) fn send(&mut self, now_ns: u64, link: SimulatedLink, mut budget: f64, reports_progress: bool) {
        if reports_progress && budget > 0.0 {
            self.handle(now_ns, link.to, Input::Progress { from: link.from });
        }
        while budget > 0.0 {
            let Some(queue) = self.links.get_mut(&link) else { return };
            let Some(head) = queue.front_mut() else { return };
            let bytes = budget.min(head.bytes_left);
            (budget, head.bytes_left) = (budget - bytes, head.bytes_left - bytes);
            self.parts[usize::from(link.from)].sent_bytes += bytes;
            self.parts[usize::from(link.from)].recent_bytes[0] += bytes;
            self.parts[usize::from(link.to)].recent_bytes[1] += bytes;
            if let Some(Upload { item, .. }) = queue.pop_front_if(|head| head.bytes_left <= 0.0) {
                self.post(now_ns, link.to, link, Input::Received { from: link.from, item });
                self.deliver(now_ns);
            }
        }
    }

    fn members(&self) -> std::ops::Range<Member> {
        0..self.parts.len() as Member
    }

    fn handle(&mut self, now_ns: u64, member: Member, input: Input) {
        self.parts[usize::from(member)].core.handle(now_ns, input);
        while let Some(output) = self.parts[usize::from(member)].core.poll_output() {
            self.perform(now_ns, member, output);
        }
        let part = &mut self.parts[usize::from(member)];
        if part.core.is_complete() {
            part.completed_s.get_or_insert(now_ns as f64 / 1e9);
        }
    }

    fn perform(&mut self, now_ns: u64, me: Member, output: Output) {
        let (inbound, outbound) =
            (|from| SimulatedLink { from, to: me }, |to| SimulatedLink { from: me, to });
        match output {
            Output::Connect { to } if self.parts[usize::from(to)].is_down => {
                self.post(now_ns, me, inbound(to), Input::Disconnected { to });
            }
            Output::Connect { to } => {
                self.links.insert(inbound(to), VecDeque::new());
                let forwards = self.parts[usize::from(me)].forwards;
                self.post(now_ns, me, inbound(to), Input::Connected { to, rtt: self.rtt_ns });
                self.post(now_ns, to, inbound(to), Input::Joined { from: me, forwards });
            }
            Output::Disconnect { to } => self.close(now_ns, inbound(to)),
            Output::Request { to, request } => {
                self.post(now_ns, to, inbound(to), Input::Request { from: me, request })
            }
            Output::Notice { to, notice } => {
                self.post(now_ns, to, outbound(to), Input::Notice { from: me, notice })
            }
            Output::Upload { to, item } => {
                if let Some(queue) = self.links.get_mut(&outbound(to)) {
                    queue.push_back(Upload { item, bytes_left: self.piece_bytes });
                }
            }
            Output::Abort { to, item } => {
                if let Some(queue) = self.links.get_mut(&outbound(to)) {
                    queue.retain(|upload| upload.item != item);
                }
            }
            Output::Verify { item, .. } => {
                let first = item.piece().expect("every participant has the manifest");
                self.parts[usize::from(me)].core.handle(now_ns, Input::Stored { first, count: 1 });
            }
            Output::Evict { from } => panic!("{me} evicts {from}, which follows the protocol"),
        }
    }

    fn post(&mut self, now_ns: u64, to: Member, link: SimulatedLink, input: Input) {
        assert!(
            self.messages.len() < MESSAGES_MAX,
            "the cores are in a loop: {:?}",
            self.messages
                .iter()
                .rev()
                .take(30)
                .map(|m| format!("{}<{:?} {:?}\n", m.to, m.link, m.input))
                .collect::<String>()
        );
        self.messages.push_back(Message { at_ns: now_ns + self.delay_ns, to, link, input });
    }

    fn close(&mut self, now_ns: u64, link: SimulatedLink) {
        self.messages.retain(|message| message.link != link);
        if self.links.remove(&link).is_some() {
            self.handle(now_ns, link.from, Input::Left { from: link.to });
        }
    }
}

/// The name of a site and of its only member.
pub(crate) fn name(site: usize) -> String {
    format!("s{site:03}")
}

const MESSAGES_MAX: usize = 1_000_000;
