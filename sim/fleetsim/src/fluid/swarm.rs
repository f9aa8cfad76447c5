//! One order: the real forwarding core of each declared part, and the links between them. Pieces have no payload, and
//! every part knows the manifest from its start.
use std::collections::{BTreeMap, VecDeque};

use dwcp_abi::wire::ErrorCode;
use dwcp_member::swarm::{self as declared, DeclaredPart, Origin, PartState, PartStatus, SwarmError};
use dwcp_swarm::{Config, Input, Item, Member, Output, Role, Swarm};

use super::member_named;
use super::scheduler::Caps;
use super::traffic::Traffic;

/// The parts of one order.
pub(super) struct OrderSwarm {
    /// One for each node. They outlast the parts.
    pub(super) deliveries: Vec<Delivery>,
    parts: BTreeMap<Member, SimulatedPart>,
    bytes: u64,
    timing: Timing,
    /// The items that wait on each link.
    links: BTreeMap<SimulatedLink, VecDeque<Upload>>,
    /// In the order of arrival.
    messages: VecDeque<Message>,
}

/// What one node has done in an order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Delivery {
    pub(crate) sent_bytes: f64,
    /// When it first had all pieces.
    pub(crate) completed_ms: Option<u64>,
}

/// The length of a step, and the RTT between any two sites.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) step_ms: u64,
    pub(crate) rtt_ms: u64,
}

/// The direction in which data flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SimulatedLink {
    pub(super) from: Member,
    pub(super) to: Member,
}

struct SimulatedPart {
    core: Swarm,
    forwards: bool,
    participants: Vec<String>,
    is_down: bool,
    caps: Caps,
    traffic: Traffic,
}

struct Upload {
    item: Item,
    bytes_left: f64,
}

struct Message {
    at_ms: u64,
    to: Member,
    /// The message is lost if this link closes.
    link: SimulatedLink,
    input: Input,
}

impl OrderSwarm {
    pub(super) fn new(bytes: u64, nodes: usize, timing: Timing) -> Self {
        Self {
            deliveries: vec![Delivery::default(); nodes],
            parts: BTreeMap::new(),
            bytes,
            timing,
            links: BTreeMap::new(),
            messages: VecDeque::new(),
        }
    }

    /// Starts a member's part unless it runs, and applies the settings that can change.
    pub(super) fn apply(
        &mut self,
        now_ms: u64,
        member: Member,
        declared: &DeclaredPart,
        seed: impl FnOnce() -> u64,
    ) {
        assert!(!declared.paused, "no scenario pauses an order");
        let part = self.parts.entry(member).or_insert_with(|| SimulatedPart::new(now_ms, declared, seed()));
        part.forwards = declared.forwards;
        if part.participants != declared.participants {
            part.participants.clone_from(&declared.participants);
            self.handle(now_ms, member, Input::Participants(members_named(&declared.participants)));
            // The first tick dials the partners.
            self.handle(now_ms, member, Input::Tick);
        }
    }

    pub(super) fn end_part(&mut self, now_ms: u64, member: Member) {
        self.parts.remove(&member);
        self.close_links(now_ms, member);
    }

    pub(super) fn set_partners(&mut self, now_ms: u64, member: Member, upstream: &[String]) {
        self.handle(now_ms, member, Input::Partners(members_named(upstream)));
    }

    pub(super) fn set_caps(&mut self, member: Member, caps: Caps) {
        if let Some(part) = self.parts.get_mut(&member) {
            part.caps = caps;
        }
    }

    /// The most that each node may send and receive.
    pub(super) fn caps(&self) -> impl Iterator<Item = f64> {
        let caps = |member| self.parts.get(&member).map_or([None; 2], |part| part.caps);
        (0..self.deliveries.len() as Member).flat_map(caps).map(|cap| cap.unwrap_or(f64::INFINITY))
    }

    /// Runs the timers of the parts. `down_since_ms` has an entry for each node.
    pub(super) fn tick(&mut self, now_ms: u64, down_since_ms: &[Option<u64>]) {
        for (member, part) in &mut self.parts {
            part.is_down = down_since_ms[usize::from(*member)].is_some();
        }
        for member in Vec::from_iter(self.parts.keys().copied()) {
            match down_since_ms[usize::from(member)] {
                None => self.handle(now_ms, member, Input::Tick),
                Some(since_ms) if now_ms - since_ms >= SILENCE_TIMEOUT_MS => self.close_links(now_ms, member),
                // The partners have not noticed the silence yet.
                Some(_) => {}
            }
        }
    }

    pub(super) fn deliver(&mut self, now_ms: u64) {
        while let Some(Message { to, input, .. }) = self.messages.pop_front_if(|it| it.at_ms <= now_ms) {
            self.handle(now_ms, to, input);
        }
    }

    /// The links that have data to send.
    pub(super) fn busy_links(&self) -> impl Iterator<Item = SimulatedLink> {
        self.links.iter().filter(|(_, queue)| !queue.is_empty()).map(|(link, _)| *link)
    }

    /// Sends up to `budget` bytes on a link, in the step that ends at `now_ms`.
    pub(super) fn send(&mut self, now_ms: u64, link: SimulatedLink, mut budget: f64) {
        if budget > 0.0 && now_ms % PROGRESS_INTERVAL_MS < self.timing.step_ms {
            self.handle(now_ms, link.to, Input::Progress { from: link.from });
        }
        let mut sent_bytes = 0.0;
        while budget > 0.0
            && let Some(queue) = self.links.get_mut(&link)
            && let Some(head) = queue.front_mut()
        {
            let bytes = budget.min(head.bytes_left);
            budget -= bytes;
            head.bytes_left -= bytes;
            sent_bytes += bytes;
            if let Some(Upload { item, .. }) = queue.pop_front_if(|head| head.bytes_left <= 0.0) {
                self.post(now_ms, link.to, link, Input::Received { from: link.from, item });
                self.deliver(now_ms);
            }
        }
        self.deliveries[usize::from(link.from)].sent_bytes += sent_bytes;
        self.end_of_link(link.from).traffic.count_sent(link.to, sent_bytes);
        self.end_of_link(link.to).traffic.count_received(link.from, sent_bytes);
    }

    /// Updates the rates of a member's part at the end of a period.
    pub(super) fn measure(&mut self, member: Member, period_ms: u64) {
        if let Some(part) = self.parts.get_mut(&member) {
            part.traffic.measure(period_ms);
        }
    }

    /// `None` unless the member's part runs.
    pub(super) fn state(&self, member: Member) -> Option<PartState> {
        let is_complete = self.parts.get(&member)?.core.is_complete();
        Some(if is_complete { PartState::Complete } else { PartState::Running })
    }

    /// The dataplane's report on a member's part.
    pub(super) fn status(&self, member: Member) -> Option<PartStatus> {
        let SimulatedPart { core, traffic, .. } = self.parts.get(&member)?;
        let is_linked = |from, to| self.links.contains_key(&SimulatedLink { from, to });
        let partners = traffic
            .partners(self.timing.rtt_ms, |other| is_linked(member, other) || is_linked(other, member));
        Some(PartStatus {
            state: self.state(member)?,
            failure: None,
            root: Some([0; 32]),
            total_bytes: self.bytes,
            files: 1,
            verified_bytes: self.bytes * u64::from(core.pieces_held()) / u64::from(PIECES),
            sent_bytes: partners.iter().map(|partner| partner.sent_bytes).sum(),
            received_bytes: partners.iter().map(|partner| partner.received_bytes).sum(),
            send_bytes_per_s: partners.iter().map(|partner| partner.send_bytes_per_s).sum(),
            receive_bytes_per_s: partners.iter().map(|partner| partner.receive_bytes_per_s).sum(),
            pieces: PIECES,
            pieces_held: core.pieces_held(),
            pieces_available: core.pieces_available(),
            source_can_leave: core.source_can_leave(),
            partners,
            ..PartStatus::failed(SwarmError::new(ErrorCode::Again, ""))
        })
    }

    fn end_of_link(&mut self, member: Member) -> &mut SimulatedPart {
        self.parts.get_mut(&member).expect("the links of a part close when it ends")
    }

    /// Gives a part one input, and performs its outputs. An input for a part that does not run is lost.
    fn handle(&mut self, now_ms: u64, member: Member, input: Input) {
        let Some(part) = self.parts.get_mut(&member) else { return };
        part.core.handle(now_ms * MILLISECOND_NS, input);
        if part.core.is_complete() {
            self.deliveries[usize::from(member)].completed_ms.get_or_insert(now_ms);
        }
        while let Some(output) = self.parts.get_mut(&member).and_then(|part| part.core.poll_output()) {
            self.perform(now_ms, member, output);
        }
    }

    fn perform(&mut self, now_ms: u64, me: Member, output: Output) {
        let inbound = |from| SimulatedLink { from, to: me };
        let outbound = |to| SimulatedLink { from: me, to };
        match output {
            Output::Connect { to } if self.parts.get(&to).is_some_and(SimulatedPart::accepts_links) => {
                self.links.insert(inbound(to), VecDeque::new());
                let forwards = self.parts[&me].forwards;
                let rtt = self.timing.rtt_ms * MILLISECOND_NS;
                self.post(now_ms, me, inbound(to), Input::Connected { to, rtt });
                self.post(now_ms, to, inbound(to), Input::Joined { from: me, forwards });
            }
            Output::Connect { to } => self.post(now_ms, me, inbound(to), Input::Disconnected { to }),
            Output::Disconnect { to } => self.close(now_ms, inbound(to)),
            Output::Request { to, request } => {
                self.post(now_ms, to, inbound(to), Input::Request { from: me, request })
            }
            Output::Notice { to, notice } => {
                self.post(now_ms, to, outbound(to), Input::Notice { from: me, notice })
            }
            Output::Upload { to, item } => {
                if let Some(queue) = self.links.get_mut(&outbound(to)) {
                    queue.push_back(Upload { item, bytes_left: self.bytes as f64 / f64::from(PIECES) });
                }
            }
            Output::Abort { to, item } => {
                if let Some(queue) = self.links.get_mut(&outbound(to)) {
                    queue.retain(|upload| upload.item != item);
                }
            }
            Output::Verify { item, .. } => {
                let first = item.piece().expect("every participant has the manifest");
                self.handle(now_ms, me, Input::Stored { first, count: 1 });
            }
            Output::Evict { from } => panic!("{me} evicts {from}, which follows the protocol"),
        }
    }

    fn post(&mut self, now_ms: u64, to: Member, link: SimulatedLink, input: Input) {
        assert!(self.messages.len() < MESSAGES_MAX, "the cores are in a loop: {input:?} on {link:?}");
        // A message is delivered at the end of a step at the earliest, which would exaggerate a shorter delay.
        let delay_ms = if self.timing.rtt_ms < self.timing.step_ms { 0 } else { self.timing.rtt_ms / 2 };
        self.messages.push_back(Message { at_ms: now_ms + delay_ms, to, link, input });
    }

    /// Closes the links of a part that has ended, or has been silent for too long.
    fn close_links(&mut self, now_ms: u64, member: Member) {
        let own = self.links.keys().copied().filter(|link| link.from == member || link.to == member);
        for link in Vec::from_iter(own) {
            self.close(now_ms, link);
            self.handle(now_ms, link.to, Input::Disconnected { to: link.from });
        }
    }

    fn close(&mut self, now_ms: u64, link: SimulatedLink) {
        self.messages.retain(|message| message.link != link);
        if self.links.remove(&link).is_some() {
            self.handle(now_ms, link.from, Input::Left { from: link.to });
        }
    }
}

impl SimulatedPart {
    fn new(now_ms: u64, declared: &DeclaredPart, seed: u64) -> Self {
        let Origin::Member { name: source, .. } = &declared.origin else {
            panic!("no scenario sends a stored copy")
        };
        let role = if declared.role == declared::Role::Source { Role::Source } else { Role::Receiver };
        let source = Some(member_named(source));
        // As in the dataplane, a part that does not forward refuses links instead.
        let mut core = Swarm::new(Config { role, source, rank: declared.rank, forwards: true, seed });
        let now_ns = now_ms * MILLISECOND_NS;
        if role == Role::Source {
            core.handle(now_ns, Input::Stored { first: 0, count: PIECES });
        }
        core.handle(now_ns, Input::Manifest { segments: 1, pieces: PIECES, is_complete: true });
        Self {
            core,
            forwards: declared.forwards,
            participants: Vec::new(),
            is_down: false,
            caps: [None; 2],
            traffic: Traffic::default(),
        }
    }

    fn accepts_links(&self) -> bool {
        self.forwards && !self.is_down
    }
}

fn members_named(names: &[String]) -> Vec<Member> {
    names.iter().map(|name| member_named(name)).collect()
}

/// A large order has more and smaller pieces, with which it ends sooner.
const PIECES: u32 = 1024;
const MESSAGES_MAX: usize = 1_000_000;
const MILLISECOND_NS: u64 = 1_000_000;
const PROGRESS_INTERVAL_MS: u64 = 500;
/// The dataplane closes a link after this time without a keepalive.
const SILENCE_TIMEOUT_MS: u64 = 4000;
