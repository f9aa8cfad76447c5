//! The swarm thread's event loop. Nothing in an iteration blocks and every batch is bounded, so no peer and no disk can
//! delay another order for long.
mod parts;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::swarm::{self as ipc, Command, QUERIES_MAX, Report, Totals};
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::swarm::{Frame, Join, LinkKind};
use nix::sys::epoll::EpollFlags;

use super::Resources;
use super::audit::Audit;
use super::context::{Context, LANES_MAX};
use super::control::Control;
use super::dialler::Dialler;
use super::inbox::{Message, SwarmInbox};
use super::limits::Limits;
use super::link::{Lane, Link};
use super::part::Part;
use super::poller::{Poller, Readiness};
use super::probe::Probe;
use super::queries::Queries;
use crate::connector::{Direction, LaneReady};
use parts::Parts;

pub(super) struct EventLoop {
    cx: Context,
    messages: Receiver<Message>,
    poller: Poller,
    wake: Arc<Readiness>,
    control: Control,
    parts: Parts,
    queries: Queries,
    probes: Vec<Probe>,
    audits: Vec<Audit>,
    unassigned: Vec<Unassigned>,
    ticked_at: Instant,
    reported_at: Instant,
    reported_totals: Totals,
    /// Alternates, so that probes and parts share a rate limit.
    is_probes_turn: bool,
    is_stopping: bool,
}

/// An accepted lane that belongs to no link yet. It may wait for its order, which participants learn of at slightly
/// different times.
struct Unassigned {
    lane: Lane,
    join: Option<Join>,
    since: Instant,
}

impl EventLoop {
    pub(super) fn new(inbox: SwarmInbox, resources: Resources<'_>) -> io::Result<Self> {
        let (mut poller, now) = (Poller::new()?, Instant::now());
        let cx = Context {
            config: resources.node.config(),
            last_serial: resources.node.instance >> 1,
            node: resources.node,
            identity: resources.identity.clone(),
            state_directory: resources.state.to_owned(),
            inbox: inbox.handle,
            dialler: Dialler::new(resources.connector),
            limits: Limits::new(now),
            totals: Totals::default(),
            lanes: Arc::default(),
            start: now,
            now,
        };
        Ok(Self {
            wake: poller.add(&*cx.inbox.wake, EpollFlags::EPOLLIN)?,
            control: Control::listen(resources.runtime, &mut poller)?,
            cx,
            messages: inbox.messages,
            poller,
            parts: Parts::default(),
            queries: Queries::default(),
            probes: Vec::new(),
            audits: Vec::new(),
            unassigned: Vec::new(),
            ticked_at: now,
            reported_at: now,
            reported_totals: Totals::default(),
            is_probes_turn: false,
            is_stopping: false,
        })
    }

    pub(super) fn run(mut self) {
        let mut has_more = false;
        while !self.is_stopping {
            self.cx.inbox.iterations.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = self.poller.wait(if has_more { 0 } else { self.timeout_ms() }) {
                // Nothing works without epoll. This exit makes the process restart.
                return tracing::error!(%error, "epoll failed in the swarm thread");
            }
            self.advance_clock();
            self.take_commands();
            self.take_messages();
            self.assign_lanes();
            has_more = self.receive();
            self.tick();
            has_more |= self.transmit();
            self.maintain();
            self.report();
        }
        // Storage may hang, so it is closed on its own threads.
        self.parts.by_order.into_values().for_each(|part| drop(part.close(true)));
    }

    fn timeout_ms(&self) -> u16 {
        let mut parts = self.parts.by_order.values();
        let has_links = self.cx.lane_count() > 0 || !self.probes.is_empty() || !self.audits.is_empty();
        if has_links && (self.cx.limits.is_waiting() || parts.clone().any(Part::is_waiting_for_lease)) {
            REFILL_MS
        } else if has_links || parts.any(|part| !part.is_complete()) {
            TICK_INTERVAL.saturating_sub(self.ticked_at.elapsed()).as_millis() as u16 + 1
        } else {
            IDLE_MS
        }
    }

    fn advance_clock(&mut self) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.cx.now, now);
        self.cx.config = self.cx.node.config();
        self.cx.limits.refill(elapsed);
        self.parts.by_order.values_mut().for_each(|part| part.refill(elapsed));
    }

    fn take_commands(&mut self) {
        if self.control.accept(&mut self.poller) {
            self.queries.abandon();
            self.probes.retain(|probe| !probe.link.is_dialled());
            self.audits.clear();
            self.reported_totals = Totals::default();
        }
        while let Some(message) = self.control.receive() {
            Command::decode(&message).into_iter().for_each(|command| self.handle_command(command));
        }
    }

    fn handle_command(&mut self, command: Command<'_>) {
        let (cx, parts) = (&mut self.cx, &mut self.parts);
        match command {
            Command::Version(_) => {}
            Command::Declare(part) => parts.declare(&part, cx),
            Command::Retain(orders) => parts.retain(orders.as_chunks().0, cx),
            Command::Partners(partners) => {
                parts.by_order.entry(partners.order).and_modify(|part| part.set_partners(partners.names, cx));
            }
            Command::Lease(lease) => {
                parts.by_order.entry(lease.order).and_modify(|part| part.set_lease(&lease, cx.now));
            }
            Command::Scan(scan) => self.queries.scan(&scan, cx),
            Command::Locate(query) => super::destination::locate(&self.queries, &query, cx),
            Command::List(page) => super::dry_run::list(&self.queries, &page, cx),
            Command::DryRun(page) => super::dry_run::compare(&self.queries, &page, cx),
            Command::Space(query) => self.queries.space(&query, cx),
            Command::RemoveCopy(query) => self.queries.remove_copy(&query, cx),
            Command::ListCopies(query) => self.queries.list_copies(&query, cx),
            Command::CheckPool(query) => self.queries.check_pool(&query, cx),
            Command::VerifyCopy(query) => self.queries.verify_copy(&query, cx),
            Command::MarkVerified(query) => self.queries.mark_verified(&query, cx),
            Command::Probe(ipc::Probe { token, .. }) | Command::Audit(ipc::Audit { token, .. })
                if self.probes.len() + self.audits.len() >= 2 * QUERIES_MAX =>
            {
                let text = "too many probes and verifications are in progress; retry later".to_owned();
                self.control.answer(token, &Err((ErrorCode::Busy, text)));
            }
            Command::Probe(query) => self.probes.push(Probe::dial(&query, cx)),
            Command::Audit(query) => match parts.by_order.get(&query.order).filter(|part| part.is_complete())
            {
                Some(part) => self.audits.push(Audit::start(&query, part.storage.status().pieces, cx)),
                None => {
                    let text =
                        "this node has no complete part in that order to compare the copy with".to_owned();
                    self.control.answer(query.token, &Err((ErrorCode::NotFound, text)));
                }
            },
        }
    }

    fn take_messages(&mut self) {
        if self.wake.readable.is_set() {
            self.wake.readable.clear();
            // Clear the eventfd before draining the messages, so that no wake-up is lost. It may be clear already.
            let _ = self.cx.inbox.wake.read();
        }
        while let Ok(message) = self.messages.try_recv() {
            match message {
                Message::Lane(ready) => self.add_lane(*ready),
                Message::DialFailed(failed) => {
                    self.cx.dialler.handle_ended(&failed.peer, failed.lanes, None);
                    if let Some(link) = self.links().find(|link| link.is_dialled() && link.id == failed.token)
                    {
                        link.handle_dial_failed(failed);
                    }
                }
                Message::Stored { serial, completion } => {
                    if let Some(part) =
                        self.parts.by_order.values_mut().find(|part| part.storage.serial() == serial)
                    {
                        part.handle_completion(completion, &mut self.cx);
                    }
                }
                Message::Checked { token, result } => {
                    if let Some(audit) = self.audits.iter_mut().find(|audit| audit.token == token) {
                        audit.handle_checked(result);
                    }
                }
                Message::Answered { token, result } => self.control.answer(token, &result),
                Message::Stop => self.is_stopping = true,
            }
        }
    }

    fn add_lane(&mut self, ready: LaneReady) {
        let (direction, token) = (ready.direction, ready.token);
        if direction == Direction::Dialled {
            self.cx.dialler.handle_ended(&ready.peer, 1, Some(self.cx.now));
        }
        // As with the lanes of jobs, a peer may take no more than it leaves to the others.
        let waiting = self.unassigned.iter().filter(|waiting| waiting.lane.peer == ready.peer).count();
        let linked: usize =
            self.links().filter(|link| link.peer == ready.peer).map(|link| link.lanes.len()).sum();
        if self.cx.lane_count() + waiting + linked >= LANES_MAX
            || direction == Direction::Accepted && waiting >= UNASSIGNED_PER_PEER_MAX
        {
            return tracing::debug!(peer = %ready.peer, "swarm lane closed because of a lane limit");
        }
        match (Lane::new(ready, &mut self.poller, &self.cx), direction) {
            (Err(error), _) => tracing::warn!(%error, "cannot set up a swarm lane"),
            (Ok(lane), Direction::Accepted) => {
                self.unassigned.push(Unassigned { lane, join: None, since: self.cx.now })
            }
            (Ok(lane), Direction::Dialled) => {
                if let Some(link) = self.links().find(|link| link.is_dialled() && link.id == token) {
                    link.add_lane(lane);
                }
            }
        }
    }

    fn assign_lanes(&mut self) {
        for mut waiting in std::mem::take(&mut self.unassigned) {
            if waiting.join.is_none() {
                match waiting.lane.stream.receive().map(|message| message.map(Frame::decode)) {
                    Ok(None) => {}
                    Ok(Some(Ok(Frame::Join(join)))) => waiting.join = Some(join),
                    Ok(Some(_)) | Err(_) => continue,
                }
            }
            let lane = match &waiting.join {
                Some(join) => self.assign(join, waiting.lane),
                None => Some(waiting.lane),
            };
            if let Some(lane) = lane.filter(|_| self.cx.now < waiting.since + ASSIGN_TIMEOUT) {
                self.unassigned.push(Unassigned { lane, ..waiting });
            }
        }
    }

    /// Adds a lane to its link or starts that link. Returns the lane if its peer may not have that link now.
    fn assign(&mut self, join: &Join, lane: Lane) -> Option<Lane> {
        let has_spare_lanes = self.cx.has_spare_lanes();
        if let Some(link) =
            self.links().find(|link| !link.is_dialled() && link.id == join.link && link.peer == lane.peer)
        {
            if has_spare_lanes {
                link.add_lane(lane);
            }
            return None;
        }
        match join.kind {
            LinkKind::ProbeSend | LinkKind::ProbeReceive => {
                let accepted = || self.probes.iter().filter(|probe| !probe.link.is_dialled());
                let of_peer = accepted().filter(|probe| probe.link.peer == lane.peer).count();
                if of_peer >= PROBES_PER_PEER_MAX || accepted().count() >= QUERIES_MAX {
                    return Some(lane);
                }
                self.probes.push(Probe::accept(join, lane, self.cx.now));
            }
            LinkKind::Forwarder | LinkKind::Leaf | LinkKind::Audit => {
                let part =
                    self.parts.by_order.get_mut(&join.order).filter(|part| part.admits(&lane.peer, join));
                let Some(part) = part else { return Some(lane) };
                part.accept(join, lane, &mut self.cx);
            }
        }
        None
    }

    fn links(&mut self) -> impl Iterator<Item = &mut Link> {
        let probes = self.probes.iter_mut().map(|probe| &mut probe.link);
        let audits = self.audits.iter_mut().map(|audit| &mut audit.upstream.link);
        self.parts.by_order.values_mut().flat_map(Part::links).chain(probes).chain(audits)
    }

    /// Returns whether more frames may be waiting.
    fn receive(&mut self) -> bool {
        let mut has_more = false;
        self.parts.by_order.values_mut().for_each(|part| has_more |= part.receive(&mut self.cx));
        self.probes.iter_mut().for_each(|probe| has_more |= probe.receive(self.cx.now));
        self.audits.iter_mut().for_each(|audit| has_more |= audit.receive(self.cx.now));
        has_more
    }

    fn tick(&mut self) {
        let cx = &mut self.cx;
        if cx.now >= self.ticked_at + TICK_INTERVAL {
            self.ticked_at = cx.now;
            cx.limits.update(&cx.node, &cx.config, cx.now);
            self.parts.by_order.values_mut().for_each(|part| part.handle_tick(cx));
        }
    }

    /// Returns whether anything was sent. That frees buffers, so another iteration must follow.
    fn transmit(&mut self) -> bool {
        // Notices go first, and a socket that has become writable takes the rest of its previous batch.
        self.links().for_each(Link::flush);
        self.parts.divide_memory(&mut self.cx);
        (0..BATCHES_PER_ITERATION).take_while(|_| self.send_batch()).count() > 0
    }

    fn send_batch(&mut self) -> bool {
        let (cx, probes) = (&mut self.cx, &mut self.probes);
        let mut probe = |cx: &mut Context| {
            probes
                .iter_mut()
                .position(|probe| probe.send_batch(cx))
                .inspect(|index| probes.rotate_left(index + 1))
                .is_some()
        };
        let has_sent = self.is_probes_turn && probe(cx) || self.parts.send_batch(cx) || probe(cx);
        self.is_probes_turn ^= has_sent;
        has_sent
    }

    fn maintain(&mut self) {
        let (cx, parts) = (&mut self.cx, &mut self.parts.by_order);
        parts.values_mut().for_each(|part| part.maintain(cx));
        self.probes.retain_mut(|probe| probe.maintain(cx));
        self.audits.retain_mut(|audit| audit.maintain(parts.get(&audit.order).map(|part| &part.storage), cx));
    }

    fn report(&mut self) {
        let is_due = self.cx.now >= self.reported_at + REPORT_INTERVAL;
        if is_due {
            self.reported_at = self.cx.now;
            self.parts.by_order.values_mut().for_each(|part| part.measure(self.cx.now));
        }
        if self.control.is_ready() {
            let due = self.parts.by_order.values_mut().filter(|part| is_due || part.is_report_due);
            due.for_each(|part| part.report(&mut self.control));
            let totals = Totals { lanes: self.cx.lane_count() as u32, ..self.cx.totals };
            if is_due && std::mem::replace(&mut self.reported_totals, totals) != totals {
                self.control.report(&Report::Totals(totals));
            }
        }
        self.control.flush();
    }
}

const ASSIGN_TIMEOUT: Duration = Duration::from_secs(3);
const BATCHES_PER_ITERATION: usize = 64;
const IDLE_MS: u16 = 500;
/// One in each direction.
const PROBES_PER_PEER_MAX: usize = 2;
const REFILL_MS: u16 = 10;
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const UNASSIGNED_PER_PEER_MAX: usize = 32;
