//! Runs one core per site in virtual time. Each site has an uplink and a downlink, which the flows share max-min
//! fairly, as TCP connections roughly do. Site 0 is the source.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dwcp_swarm::{Config, Input, Item, Member, Notice, Output, Role, Swarm, Time};

pub(crate) const SECOND: Time = 1_000_000_000;
const STEP: Time = 10_000_000;
const TICK: Time = 100_000_000;
/// The one-way delay of 20 ms, and as much again for queues.
const DELAY: Time = 40_000_000;
/// The driver gives a link up after this much silence.
const DEAD_AFTER: Time = 4 * SECOND;
pub(crate) const PIECE_BYTES: f64 = 262_144.0;
const PIECES_PER_SEGMENT: u32 = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Honest,
    /// It does not forward.
    Leaf,
    /// Every piece that it sends is wrong.
    Corrupt,
    /// It announces pieces and never sends one.
    Stalled,
    /// It announces pieces and cannot read them.
    Unreadable,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Site {
    pub(crate) up_mbit: f64,
    pub(crate) down_mbit: f64,
    pub(crate) behaviour: Behaviour,
}

pub(crate) struct Node {
    pub(crate) site: Site,
    pub(crate) core: Swarm,
    is_alive: bool,
    segments: u32,
    held: BTreeSet<u32>,
    pub(crate) sent_bytes: f64,
    pub(crate) completed_at: Option<Time>,
    pub(crate) rejected: u32,
}

/// The uploads of one link.
#[derive(Default)]
struct Flow {
    queue: VecDeque<Item>,
    sent_bytes: f64,
}

pub(crate) struct Star {
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node>,
    pieces: u32,
    seed: u64,
    /// By upstream and downstream site.
    flows: BTreeMap<(Member, Member), Flow>,
    events: BTreeMap<(Time, u64), (Member, Input)>,
    serial: u64,
    /// Pairs of sites that cannot reach each other.
    pub(crate) cut: Vec<[Member; 2]>,
}

impl Star {
    pub(crate) fn new(sites: &[Site], pieces: u32, seed: u64) -> Self {
        let node = |site: &Site| Node {
            site: *site,
            core: Swarm::new(Config { role: Role::Source, source: None, rank: 0, forwards: true, seed }),
            is_alive: false,
            segments: 0,
            held: BTreeSet::new(),
            sent_bytes: 0.0,
            completed_at: None,
            rejected: 0,
        };
        let (nodes, flows, events) = (sites.iter().map(node).collect(), BTreeMap::new(), BTreeMap::new());
        let mut star = Self { now: 0, nodes, pieces, seed, flows, events, serial: 0, cut: Vec::new() };
        star.nodes[0].held.extend(0..pieces);
        star.nodes[0].segments = pieces.div_ceil(PIECES_PER_SEGMENT);
        (0..sites.len() as Member).for_each(|member| star.start(member));
        star
    }

    /// Starts or restarts a site with the segments and pieces that it has stored.
    pub(crate) fn start(&mut self, member: Member) {
        let node = &mut self.nodes[usize::from(member)];
        node.is_alive = true;
        node.core = Swarm::new(Config {
            role: if member == 0 { Role::Source } else { Role::Receiver },
            source: Some(0),
            rank: member.saturating_sub(1),
            forwards: node.site.behaviour != Behaviour::Leaf,
            seed: self.seed * 1000 + u64::from(member),
        });
        for first in node.held.clone() {
            self.handle(member, Input::Stored { first, count: 1 });
        }
        self.handle(member, self.manifest(member));
        let others = (0..self.nodes.len() as Member).filter(|&other| other != member).collect();
        self.handle(member, Input::Participants(others));
    }

    /// Stops a site without notice to the others.
    pub(crate) fn kill(&mut self, member: Member) {
        self.nodes[usize::from(member)].is_alive = false;
        self.events.retain(|_, (to, _)| *to != member);
        for (upstream, downstream) in self.flows.keys().copied().collect::<Vec<_>>() {
            if upstream == member {
                self.post(DEAD_AFTER, downstream, Input::Disconnected { to: member });
            } else if downstream == member {
                self.post(DEAD_AFTER, upstream, Input::Left { from: member });
            }
        }
        self.flows.retain(|(upstream, downstream), _| *upstream != member && *downstream != member);
    }

    /// Runs until `seconds` or until the receivers in `members` are complete. Returns the time in seconds.
    pub(crate) fn run(&mut self, seconds: f64, members: std::ops::Range<usize>) -> f64 {
        let is_done = |star: &Self| {
            !members.is_empty() && star.nodes[members.clone()].iter().all(|node| node.completed_at.is_some())
        };
        while (self.now as f64) < seconds * SECOND as f64 && !is_done(self) {
            self.now += STEP;
            while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
                let (member, input) = entry.remove();
                self.handle(member, input);
            }
            if self.now.is_multiple_of(TICK) {
                (0..self.nodes.len() as Member).for_each(|member| self.handle(member, Input::Tick));
            }
            self.transmit();
        }
        self.now as f64 / SECOND as f64
    }

    pub(crate) fn handle(&mut self, member: Member, input: Input) {
        let node = &mut self.nodes[usize::from(member)];
        if !node.is_alive {
            return;
        }
        node.core.handle(self.now, input);
        if node.core.is_complete() {
            assert_eq!(node.held.len(), self.pieces as usize);
            node.completed_at.get_or_insert(self.now);
        }
        while let Some(output) = self.nodes[usize::from(member)].core.poll_output() {
            self.perform(member, output);
        }
    }

    fn perform(&mut self, from: Member, output: Output) {
        match output {
            Output::Connect { to } => {
                let is_cut = self.cut.contains(&[from, to]) || self.cut.contains(&[to, from]);
                if is_cut || !self.nodes[usize::from(to)].is_alive {
                    return self.post(DEAD_AFTER, from, Input::Disconnected { to });
                }
                self.flows.insert((to, from), Flow::default());
                let forwards = self.nodes[usize::from(from)].site.behaviour != Behaviour::Leaf;
                self.post(8 * DELAY, from, Input::Connected { to, rtt: DELAY });
                self.post(7 * DELAY, to, Input::Joined { from, forwards });
            }
            Output::Disconnect { to } => {
                self.flows.remove(&(to, from));
                self.post(DELAY, to, Input::Left { from });
            }
            Output::Request { to, request } => self.post(DELAY, to, Input::Request { from, request }),
            Output::Notice { to, notice } => self.post(DELAY, to, Input::Notice { from, notice }),
            Output::Upload { to, item } => {
                let node = &self.nodes[usize::from(from)];
                assert!(item.piece().is_none_or(|piece| node.held.contains(&piece)));
                assert_ne!(node.site.behaviour, Behaviour::Leaf);
                if let (Behaviour::Unreadable, Item::Piece(piece)) = (node.site.behaviour, item) {
                    self.post(DELAY, to, Input::Notice { from, notice: Notice::Unavailable(piece) });
                } else if node.site.behaviour != Behaviour::Stalled {
                    self.flows.entry((from, to)).and_modify(|flow| flow.queue.push_back(item));
                }
            }
            Output::Abort { to, item } => {
                let Some(flow) = self.flows.get_mut(&(from, to)) else { return };
                if flow.queue.front() == Some(&item) {
                    flow.sent_bytes = 0.0;
                }
                flow.queue.retain(|queued| *queued != item);
            }
            Output::Verify { from: sender, item } => self.verify(from, sender, item),
            Output::Evict { from: evicted } => panic!("{from} evicted {evicted}, which follows the protocol"),
        }
    }

    fn verify(&mut self, member: Member, from: Member, item: Item) {
        let is_corrupt = self.nodes[usize::from(from)].site.behaviour == Behaviour::Corrupt;
        let node = &mut self.nodes[usize::from(member)];
        match item {
            Item::Segment(index) => {
                assert!(index <= node.segments, "segments arrive in order");
                node.segments = node.segments.max(index + 1);
                self.post(STEP, member, self.manifest(member));
            }
            _ if is_corrupt => {
                node.rejected += 1;
                self.post(STEP, member, Input::Invalid { from, item });
            }
            Item::Piece(first) | Item::Fresh(first) => {
                assert!(first < node.segments * PIECES_PER_SEGMENT && node.held.insert(first));
                self.post(STEP, member, Input::Stored { first, count: 1 });
            }
        }
    }

    fn manifest(&self, member: Member) -> Input {
        let segments = self.nodes[usize::from(member)].segments;
        let pieces = (segments * PIECES_PER_SEGMENT).min(self.pieces);
        Input::Manifest { segments, pieces, is_complete: pieces == self.pieces }
    }

    fn post(&mut self, delay: Time, to: Member, input: Input) {
        self.serial += 1;
        self.events.insert((self.now + delay, self.serial), (to, input));
    }

    fn transmit(&mut self) {
        let active: Vec<_> =
            self.flows.iter().filter(|(_, flow)| !flow.queue.is_empty()).map(|(key, _)| *key).collect();
        for (&(from, to), mut bytes) in active.iter().zip(self.fair_shares(&active)) {
            if self.now.is_multiple_of(TICK) {
                self.post(DELAY, to, Input::Progress { from });
            }
            while let Some(flow) = self.flows.get_mut(&(from, to))
                && let Some(&item) = flow.queue.front()
            {
                let size = if item.piece().is_some() { PIECE_BYTES } else { 8192.0 };
                let taken = bytes.min(size - flow.sent_bytes);
                self.nodes[usize::from(from)].sent_bytes += taken;
                if taken < size - flow.sent_bytes {
                    flow.sent_bytes += taken;
                    break;
                }
                (bytes, flow.sent_bytes) = (bytes - taken, 0.0);
                flow.queue.pop_front();
                self.post(DELAY, to, Input::Received { from, item });
            }
        }
    }

    /// The bytes that each flow moves in one step, by progressive filling.
    fn fair_shares(&self, flows: &[(Member, Member)]) -> Vec<f64> {
        let per_step = |mbit: f64| mbit * 125_000.0 * STEP as f64 / SECOND as f64;
        let mut spare: Vec<f64> = self
            .nodes
            .iter()
            .flat_map(|node| [node.site.up_mbit, node.site.down_mbit])
            .map(per_step)
            .collect();
        let pipes: Vec<[usize; 2]> =
            flows.iter().map(|&(from, to)| [2 * usize::from(from), 2 * usize::from(to) + 1]).collect();
        let mut users = vec![0u32; spare.len()];
        pipes.iter().flatten().for_each(|&pipe| users[pipe] += 1);
        let mut shares = vec![0.0; flows.len()];
        let level = |pipe: usize, spare: &[f64], users: &[u32]| spare[pipe] / f64::from(users[pipe]);
        while let Some(tightest) = (0..spare.len())
            .filter(|&pipe| users[pipe] > 0)
            .min_by(|&a, &b| level(a, &spare, &users).total_cmp(&level(b, &spare, &users)))
        {
            let share = level(tightest, &spare, &users).max(1e-9);
            for (flow, ends) in pipes.iter().enumerate() {
                if shares[flow] == 0.0 && (ends[0] == tightest || ends[1] == tightest) {
                    shares[flow] = share;
                    for &pipe in ends {
                        (spare[pipe], users[pipe]) = (spare[pipe] - share, users[pipe] - 1);
                    }
                }
            }
        }
        shares
    }
}
