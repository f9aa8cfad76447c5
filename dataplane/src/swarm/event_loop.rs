//! The swarm thread's event loop. Nothing in an iteration blocks and every batch is bounded, so no peer and no disk can
//! delay another order for long.
mod parts;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::strings;
use dwcp_abi::ipc::swarm::{self as ipc, Command, QUERIES_MAX, Report, Totals};
use dwcp_abi::wire::ErrorCode;
use dwcp_abi::wire::swarm::{Frame, Join, LinkKind};
use dwcp_order_storage::Unreadable;

use super::Resources;
use super::audit::Audit;
use super::context::{Context, LANES_MAX};
use super::control::Control;
use super::inbox::{Message, SwarmInbox};
use super::lane::Lane;
use super::link::PeerLink;
use super::part::RunningPart;
use super::preconnect::Preconnected;
use super::probe::GoodputProbe;
use super::queries::Queries;
use crate::connector::Direction;
use crate::runtime_config::Refusal;
use crate::shared::{PieceBuffer, PieceEvent, PieceLaneUp};
use parts::Parts;

pub(super) struct EventLoop {
    cx: Context,
    messages: Receiver<Message>,
    control: Control,
    parts: Parts,
    queries: Queries,
    probes: Vec<GoodputProbe>,
    audits: Vec<Audit>,
    unassigned: Vec<Unassigned>,
    ticked_at: Instant,
    reported_at: Instant,
    reported_totals: Totals,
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
        let now = Instant::now();
        let cx = Context {
            config: resources.node.config(),
            last_serial: resources.node.instance >> 1,
            node: resources.node,
            identity: resources.identity.clone(),
            state_directory: resources.state.to_owned(),
            release_copies: Arc::new(dwcp_order_storage::ReleaseCopies::new(
                resources.state.join("release-copies"),
            )),
            inbox: inbox.handle,
            preconnected: Preconnected::default(),
            recent_scan: Arc::default(),

            totals: Totals::default(),
            lanes: Arc::default(),
            start: now,
            now,
        };
        Ok(Self {
            control: Control::listen(resources.runtime)?,
            cx,
            messages: inbox.messages,
            parts: Parts::default(),
            queries: Queries::default(),
            probes: Vec::new(),
            audits: Vec::new(),
            unassigned: Vec::new(),
            ticked_at: now,
            reported_at: now,
            reported_totals: Totals::default(),
            is_stopping: false,
        })
    }

    pub(super) fn run(mut self) {
        let mut has_more = false;
        while !self.is_stopping {
            self.cx.inbox.iterations.fetch_add(1, Ordering::Relaxed);
            let timeout_ms = if has_more { 0 } else { self.timeout_ms() };
            match self.control.wait(&*self.cx.inbox.wake, timeout_ms) {
                Ok(true) => self.cx.inbox.clear_wake(),
                Ok(false) => {}
                // This exit makes the process restart.
                Err(error) => return tracing::error!(%error, "poll failed in the swarm thread"),
            }
            self.advance_clock();
            self.take_commands();
            self.take_messages();
            self.assign_lanes();
            has_more = self.receive();
            self.tick();
            self.parts.serve(&mut self.cx);
            has_more |= self.maintain();
            self.report();
        }
        // Storage may hang, so it is closed on its own threads.
        self.parts.by_order.into_values().for_each(|part| drop(part.close(true)));
    }

    fn timeout_ms(&self) -> u16 {
        let mut parts = self.parts.by_order.values();
        let has_links = self.cx.lane_count() > 0 || !self.probes.is_empty() || !self.audits.is_empty();
        if has_links && parts.clone().any(RunningPart::is_waiting_for_lease) {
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
        self.parts.by_order.values_mut().for_each(|part| part.refill(elapsed));
    }

    fn take_commands(&mut self) {
        if self.control.accept() {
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
            Command::Partners(partners) => match parts.by_order.get_mut(&partners.order) {
                Some(part) => part.set_partners(partners.names, cx),
                // The order is not recorded yet, and its part will pull from these members.
                None => {
                    for name in strings(partners.names).flatten() {
                        let link = PeerLink::unjoined(name.into(), cx);
                        cx.preconnected.add(link, cx.now);
                    }
                }
            },
            Command::Lease(lease) => {
                parts.by_order.entry(lease.order).and_modify(|part| part.set_lease(&lease, cx.now));
            }
            Command::Scan(scan) => self.queries.scan(&scan, Unreadable::Count, cx),
            Command::ScanWhole(scan) => self.queries.scan(&scan, Unreadable::Refuse, cx),
            Command::FindFiles(query) => super::destination::find_files(&self.queries, &query, cx),
            Command::Locate(query) => super::destination::locate(&self.queries, &query, cx),
            Command::List(page) => super::dry_run::list(&self.queries, &page, cx),
            Command::DryRun(page) => super::dry_run::compare(&self.queries, &page, cx),
            Command::Switch(switch) => super::releases::switch(&self.queries, &switch, cx),
            Command::Inspect(inspect) => super::releases::inspect(&self.queries, &inspect, cx),
            Command::CheckSwitch(query) => super::destination::check_switch(&self.queries, &query, cx),
            Command::Space(query) => self.queries.space(&query, cx),
            Command::RemoveCopy(query) => self.queries.remove_copy(&query, cx),
            Command::ListCopies(query) => self.queries.list_copies(&query, cx),
            Command::CheckPool(query) => self.queries.check_pool(&query, cx),
            Command::VerifyCopy(query) => self.queries.verify_copy(&query, cx),
            Command::MarkVerified(query) => self.queries.mark_verified(&query, cx),
            Command::Probe(ipc::ProbeQuery { token, .. }) | Command::Audit(ipc::Audit { token, .. })
                if self.probes.len() + self.audits.len() >= 2 * QUERIES_MAX =>
            {
                let text = "too many probes and verifications are in progress; retry later".to_owned();
                self.control.answer(token, &Err(Refusal::new(ErrorCode::Busy, text)));
            }
            Command::Probe(query) => self.probes.push(GoodputProbe::dial(&query, cx)),
            Command::Audit(query) => match parts.by_order.get(&query.order).filter(|part| part.is_complete())
            {
                Some(part) => self.audits.push(Audit::start(&query, part.storage.status().pieces, cx)),
                None => {
                    let text =
                        "this node has no complete part in that order to compare the copy with".to_owned();
                    self.control.answer(query.token, &Err(Refusal::new(ErrorCode::NotFound, text)));
                }
            },
        }
    }

    fn take_messages(&mut self) {
        while let Ok(message) = self.messages.try_recv() {
            match message {
                Message::Lane(up) => self.add_lane(up),
                Message::DialFailed { link: id, reason } => {
                    if let Some(link) = self.links().find(|link| link.is_dialled() && link.id == id) {
                        link.handle_dial_failed(reason);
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

    fn add_lane(&mut self, up: PieceLaneUp) {
        let PieceLaneUp { direction, token, .. } = up;
        let lane = Lane::new(up, &self.cx);
        let peer = lane.peer();

        // As with the lanes of jobs, a peer may take no more than it leaves to the others.
        let waiting = self.unassigned.iter().filter(|waiting| waiting.lane.peer() == peer).count();
        let linked: usize = self.links().filter(|link| link.peer == *peer).map(|link| link.lanes.len()).sum();
        if self.cx.lane_count() + waiting + linked > LANES_MAX
            || direction == Direction::Accepted && waiting >= UNASSIGNED_PER_PEER_MAX
        {
            return tracing::debug!(%peer, "swarm lane closed because of a lane limit");
        }
        if direction == Direction::Accepted {
            self.unassigned.push(Unassigned { lane, join: None, since: self.cx.now });
        } else if let Some(link) = self.links().find(|link| link.is_dialled() && link.id == token) {
            link.add_lane(lane);
        }
    }

    fn assign_lanes(&mut self) {
        for mut waiting in std::mem::take(&mut self.unassigned) {
            if waiting.join.is_none() {
                match waiting.lane.receive() {
                    None => {}
                    Some(PieceEvent::Frame(Frame::Join(join))) => {
                        waiting.join = Some(join);
                        // A preconnected lane has been idle until now, and still gets the full time to wait for its order.
                        waiting.since = self.cx.now;
                    }
                    Some(_) => continue,
                }
            }
            let lane = match &waiting.join {
                Some(join) => self.assign(join, waiting.lane),
                None => Some(waiting.lane),
            };
            if self.cx.now < waiting.since + ASSIGN_TIMEOUT
                && let Some(lane) = lane
            {
                self.unassigned.push(Unassigned { lane, ..waiting });
            }
        }
    }

    /// Adds a lane to its link or starts that link. Returns the lane if its peer may not have that link now.
    fn assign(&mut self, join: &Join, lane: Lane) -> Option<Lane> {
        let has_spare_lanes = self.cx.has_spare_lanes();
        if let Some(link) =
            self.links().find(|link| !link.is_dialled() && link.id == join.link && link.peer == *lane.peer())
        {
            if has_spare_lanes {
                link.add_lane(lane);
            }
            return None;
        }
        match join.kind {
            LinkKind::ProbeSend | LinkKind::ProbeReceive => {
                let accepted = || self.probes.iter().filter(|probe| !probe.link.is_dialled());
                let of_peer = accepted().filter(|probe| probe.link.peer == *lane.peer()).count();
                if of_peer >= PROBES_PER_PEER_MAX || accepted().count() >= QUERIES_MAX {
                    return Some(lane);
                }
                self.probes.push(GoodputProbe::accept(join, lane, &mut self.cx));
            }
            LinkKind::Forwarder | LinkKind::Leaf | LinkKind::Audit => {
                let part =
                    self.parts.by_order.get_mut(&join.order).filter(|part| part.admits(lane.peer(), join));
                let Some(part) = part else { return Some(lane) };
                part.accept(join, lane, &mut self.cx);
            }
        }
        None
    }

    fn links(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        let probes = self.probes.iter_mut().map(|probe| &mut probe.link);
        let audits = self.audits.iter_mut().map(|audit| &mut audit.upstream.link);
        let parts = self.parts.by_order.values_mut().flat_map(RunningPart::links);
        parts.chain(probes).chain(audits).chain(self.cx.preconnected.links())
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
            if cx.lane_count() == 0 {
                PieceBuffer::release_unused();
            }
            self.parts.by_order.values_mut().for_each(|part| part.handle_tick(cx));
            self.parts.evict_copies(cx);
            cx.preconnected.expire(cx.now);
            cx.recent_scan.expire(cx.now);
        }
    }

    /// Returns whether a link was lost. The requests that replace its own need another iteration.
    fn maintain(&mut self) -> bool {
        let (cx, parts) = (&mut self.cx, &mut self.parts.by_order);
        let mut has_lost_link = false;
        parts.values_mut().for_each(|part| has_lost_link |= part.maintain(cx));
        self.probes.retain_mut(|probe| probe.maintain(cx));
        self.audits.retain_mut(|audit| audit.maintain(parts.get(&audit.order).map(|part| &part.storage), cx));
        has_lost_link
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
const IDLE_MS: u16 = 500;
/// One in each direction.
const PROBES_PER_PEER_MAX: usize = 2;
const REFILL_MS: u16 = 10;
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const UNASSIGNED_PER_PEER_MAX: usize = 32;
