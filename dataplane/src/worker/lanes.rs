//! Lanes of a worker: from the door to the last completion.
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::hello::{FEATURE_DEFERRAL, FEATURE_DICTIONARIES};
use dwcp_abi::wire::{Code, checksum};
use dwcp_engine::{Congestion, Input, LaneEnd, LaneId};
use dwcp_sys::proactor::{BufferId, Handle};
use dwcp_sys::socket::{Keepalive, set_keepalive, set_user_timeout};

use super::Worker;
use super::lane::{Keys, Lane, Reception};
use super::pace::Seen;
use super::receive::CIPHER;
use super::staying::may_make_way;
use crate::dictionaries::Holder;
use crate::door::{Direction, LaneReady};
use crate::plan::{Peer, Plan};
use crate::record::{Opener, Sealer};

/// A lane without any traffic, while its peer wants none, is closed after this.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// A peer that closes a lane so soon did not want it.
const HARDLY_BEGUN: Duration = Duration::from_secs(1);
/// [`IDLE_MAX`] for a lane in whose place there could be a better one.
const IDLE_SUBSTITUTE: Duration = Duration::from_secs(1);
/// A connection is dead if sent bytes stay unacknowledged for this long (RFC 5482).
pub(super) const CONNECTION_DEAD: Duration = Duration::from_secs(25);

impl Worker {
    /// A lane from the door.
    pub(super) fn lane_ready(&mut self, ready: LaneReady) {
        let peer_name = ready.peer.clone();
        let keys = match ready.secrets.as_ref().map(keys).transpose() {
            Ok(keys) => keys,
            Err(error) => {
                tracing::error!(%error, "a lane's keys are unusable");
                return self.keeper(|keeper| keeper.down(&peer_name));
            }
        };
        let Some((id, inbound, outbound)) = self.place_for_lane(&ready) else {
            let is_news = self.keeper(|keeper| {
                keeper.down(&peer_name);
                keeper.refused(&peer_name, self.now)
            });
            if is_news {
                let peer = shown(&peer_name.0);
                tracing::warn!(%peer, "no room for more lanes of this peer: see transport.max_streams");
            }
            return;
        };
        let rdma = ready.pair.is_some();
        let added = match ready.pair {
            Some(pair) => self.proactor.add_pair(ready.fd, pair),
            None => self.proactor.add(ready.fd),
        };
        let socket = match added {
            Ok(socket) => socket,
            Err(error) => {
                if rdma {
                    let why = format!("a worker cannot use the queue pair: {error}");
                    self.node.rdma.broke(&peer_name, &why, self.now);
                }
                tracing::error!(%error, "a lane's socket was refused");
                self.free_lanes.push(id);
                self.free_small.extend([inbound, outbound]);
                return self.keeper(|keeper| keeper.down(&peer_name));
            }
        };
        self.watch_connection(socket);
        let peer = self.node.peer_id(&ready.peer);
        let encrypted = keys.is_some();
        let dialled = match ready.direction {
            Direction::Dialled => self.node.plan().peer(&peer_name).map(|peer| peer.address.clone()),
            Direction::Accepted => None,
        };
        let life = ready.life.number();
        let takes_dictionaries = ready.features & FEATURE_DICTIONARIES != 0;
        let lane = Lane {
            peer,
            fingerprint: ready.fingerprint,
            peer_crc: checksum(&peer_name.0),
            socket,
            inbound,
            outbound,
            keys,
            reception: Reception::Header { have: 0 },
            receiving: false,
            sending: None,
            closing: false,
            began: self.now,
            last_received: self.now,
            last_used: self.now,
            why: String::new(),
            pacing: None,
            shares: 0,
            short: false,
            congestion: Congestion::Bbr,
            chosen: self.now,
            seen: Seen::default(),
            user_timeout: CONNECTION_DEAD,
            rdma,
            features: ready.features,
            holder: takes_dictionaries.then(|| Holder::new(ready.fingerprint, life)),
            dialled,
            life: ready.life,
        };
        self.lanes.insert(id, lane);
        self.figures.add(Counter::LanesOpened, 1);
        let end = match ready.direction {
            Direction::Dialled => LaneEnd::Dialled,
            Direction::Accepted => LaneEnd::Accepted,
        };
        self.node.greeted(peer, ready.features);
        self.refuse_unsupported_jobs(peer);
        let accepts_urgent = ready.features & dwcp_abi::wire::hello::FEATURE_URGENT != 0;
        self.engine_input(Input::Greeted { peer, accepts_urgent });
        self.expect_lane(peer);
        self.engine_input(Input::LaneUp { lane: id, peer, instance: life, end });
        if ready.features & FEATURE_DEFERRAL != 0 {
            self.engine_input(Input::TakesDeferrals { lane: id });
        }
        self.receive_more(id);
        self.see_first(id);
        // How long the path is, and so how many lanes it wants, is known from the handshake on.
        let span = self.pace_peer(peer);
        self.next_pace = self.next_pace.min(self.now + span);
        let lanes = self.lanes_of(peer);
        self.report.lane_up(&peer_name.0, lanes, encrypted);
        tracing::debug!(peer = %shown(&peer_name.0), lane = id.0, remote = %ready.remote, encrypted, rdma, "lane up");
    }

    /// Lets the kernel notice a peer that is gone without a word.
    fn watch_connection(&self, socket: Handle) {
        let Some(fd) = self.proactor.fd(socket) else { return };
        let keepalive =
            Keepalive { idle: Duration::from_secs(10), interval: Duration::from_secs(5), probes: 3 };
        let set = set_keepalive(&fd, keepalive).and_then(|()| set_user_timeout(&fd, CONNECTION_DEAD));
        if let Err(error) = set {
            tracing::debug!(%error, "a lane's connection is not watched by the kernel");
        }
    }

    fn place_for_lane(&mut self, ready: &LaneReady) -> Option<(LaneId, BufferId, BufferId)> {
        let may = match ready.direction {
            Direction::Dialled => true,
            Direction::Accepted => may_bring(self.lanes_of_life(ready), self.free_lanes.len()),
        };
        if !may || self.free_small.len() < 2 {
            return None;
        }
        Some((self.free_lanes.pop()?, self.free_small.pop()?, self.free_small.pop()?))
    }

    /// Lanes to the same process of a peer. Those to a former one are closed when the first to this one is up: they
    /// must not keep it out.
    fn lanes_of_life(&self, ready: &LaneReady) -> usize {
        let (peer, life) = (self.node.peer_id(&ready.peer), ready.life.number());
        self.lanes.values().filter(|lane| lane.peer == peer && lane.life.number() == life).count()
    }

    pub(super) fn lanes_of(&self, peer: dwcp_engine::PeerId) -> u16 {
        self.lanes.values().filter(|lane| lane.peer == peer && !lane.closing).count() as u16
    }

    /// Tells control anew how many lanes stand to each peer, where it may not know.
    pub(super) fn repeat_lanes(&mut self) {
        if !self.report.lanes_untold {
            return;
        }
        let plan = self.node.plan();
        for peer in &plan.peers {
            let id = self.node.peer_id(&peer.name);
            let encrypted = self.lanes.values().any(|lane| lane.peer == id && lane.keys.is_some());
            let lanes = self.lanes_of(id);
            if !self.report.lanes_stand(&peer.name.0, lanes, encrypted) {
                // Again with the next chores.
                return;
            }
        }
        self.report.lanes_untold = false;
    }

    /// Ends a lane: nothing more is sent or received, and the engine hears of it when the last operation is over.
    pub(super) fn lose_lane(&mut self, id: LaneId, code: Code, why: &str) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if !lane.closing {
            lane.closing = true;
            // What ends in good order is no news of the peer, unless it had hardly begun.
            if code != Code::Ok || self.now.saturating_duration_since(lane.began) < HARDLY_BEGUN {
                lane.why.push_str(why);
            }
            let (socket, peer, rdma) = (lane.socket, lane.peer, lane.rdma);
            if code != Code::Ok {
                self.figures.add(Counter::LanesLost, 1);
                tracing::warn!(lane = id.0, code = ?code, why, rdma, "lane lost");
            }
            if rdma {
                self.judge_pair(socket, peer, code, why);
            }
            self.proactor.remove(socket);
            self.encoding.queue.forget_lane(id);
            self.decoding.queue.forget_lane(id);
            self.waiting.forget_lane(id);
            self.engine_input(Input::LaneClosing { lane: id });
        }
        self.finish_closing(id);
    }

    /// The peer has closed or reset a lane. On a retired lane, this side has asked for that.
    pub(super) fn peer_left(&mut self, id: LaneId, code: Code, why: &str) {
        if self.engine.is_retired(id) {
            tracing::debug!(lane = id.0, "lane retired");
            return self.lose_lane(id, Code::Ok, "");
        }
        let is_new = |lane: &&Lane| self.now.saturating_duration_since(lane.began) < HARDLY_BEGUN;
        if let Some(lane) = self.lanes.get(id).filter(is_new).filter(|lane| lane.dialled.is_some()) {
            let name = self.node.peer_name(lane.peer);
            self.keeper(|keeper| keeper.refused(&name, self.now));
        }
        self.engine_input(Input::PeerLeft { lane: id });
        self.lose_lane(id, code, why);
    }

    /// A lane over a queue pair ends: what that says of RDMA towards its peer.
    fn judge_pair(&mut self, socket: Handle, peer: dwcp_engine::PeerId, code: Code, why: &str) {
        let name = self.node.peer_name(peer);
        match self.proactor.pair_trouble(socket) {
            Some(trouble) => self.node.rdma.broke(&name, trouble, self.now),
            None if code == Code::Ok => return self.node.rdma.worked(&name),
            // The peer went, and its connection with it.
            None if code == Code::Io => return,
            None => self.node.rdma.broke(&name, why, self.now),
        }
        self.figures.add(Counter::RdmaLanesLost, 1);
    }

    /// Lets go of a closing lane once no operation of it is under way.
    pub(super) fn finish_closing(&mut self, id: LaneId) {
        if !self.lanes.get(id).is_some_and(|lane| lane.closing && lane.is_quiet()) {
            return;
        }
        let Some(lane) = self.lanes.remove(id) else { return };
        self.timing.forget_lane(id);
        self.free_small.extend([lane.inbound, lane.outbound]);
        self.free_lanes.push(id);
        let name = self.node.peer_name(lane.peer);
        let stood = self.now.saturating_duration_since(lane.began);
        self.keeper(|keeper| {
            keeper.down(&name);
            if stood >= HARDLY_BEGUN {
                keeper.left(&name, self.now);
            }
        });
        let lanes = self.lanes_of(lane.peer);
        self.report.lane_down(&name.0, lanes, lane.keys.is_some(), stood, &lane.why);
        self.engine_input(Input::LaneDown { lane: id });
    }

    /// Closes lanes to whoever the plan does not have any more, or has with another identity or address.
    pub(super) fn review_lanes(&mut self, plan: &Plan) {
        let why = |lane: &Lane| match plan.peer(&self.node.peer_name(lane.peer)) {
            None => Some((Code::Forbidden, "the peer is not in the plan any more")),
            Some(peer) if peer.fingerprint != lane.fingerprint => {
                Some((Code::Forbidden, "the peer has another identity now"))
            }
            // Nobody may answer there any more, and a connection takes half a minute to notice.
            Some(peer) if lane.dialled.as_ref().is_some_and(|address| *address != peer.address) => {
                Some((Code::Ok, "the peer has another address now"))
            }
            Some(_) => None,
        };
        let lanes = self.lanes.iter().filter(|(_, lane)| !lane.closing);
        let outdated: Vec<_> = lanes.filter_map(|(id, lane)| Some((id, why(lane)?))).collect();
        for (id, (code, why)) in outdated {
            self.lose_lane(id, code, why);
        }
    }

    /// Closes lanes that owe us bytes, take none, or have had nothing to do for long.
    pub(super) fn watch_lanes(&mut self) {
        self.follow_plan();
        let plan = self.node.plan();
        // The door may have made one by the plan before.
        self.review_lanes(&plan);
        let read_timeout = Duration::from_millis(u64::from(plan.transport.read_timeout_ms));
        let write_timeout = Duration::from_millis(u64::from(plan.transport.write_timeout_ms));
        let mut late = Vec::new();
        for (id, lane) in self.lanes.iter().filter(|(_, lane)| !lane.closing) {
            let since = |instant| self.now.saturating_duration_since(instant);
            let Some(peer) = plan.peer(&self.node.peer_name(lane.peer)) else { continue };
            if lane.is_owed() && since(lane.last_received) > read_timeout {
                late.push((id, Code::Timeout, "the peer stopped in the middle of a frame"));
            } else if lane.sending.is_some_and(|sending| since(sending.moved) > write_timeout) {
                late.push((id, Code::Timeout, "the peer takes no bytes"));
            } else if since(lane.last_used) > self.idle_max(lane, peer) && lane.sending.is_none() {
                late.push((id, Code::Ok, "nothing to do"));
            }
        }
        for (id, code, why) in late {
            if code == Code::Ok && self.engine.jobs() > 0 {
                continue;
            }
            self.lose_lane(id, code, why);
        }
    }

    /// A lane that is a TCP connection only because RDMA failed does not stay longer than it must.
    fn idle_max(&self, lane: &Lane, peer: &Peer) -> Duration {
        let is_substitute = !lane.rdma
            && may_make_way(lane.dialled.is_some(), peer.stay_connected)
            && self.now.saturating_duration_since(lane.last_used) > IDLE_SUBSTITUTE
            && self.node.rdma.is_due(&peer.name, self.now);
        if is_substitute { IDLE_SUBSTITUTE } else { IDLE_MAX }
    }

    pub(super) fn close_all_lanes(&mut self) {
        let lanes: Vec<LaneId> = self.lanes.iter().map(|(id, _)| id).collect();
        for id in lanes {
            self.lose_lane(id, Code::Ok, "the dataplane stops");
        }
    }

    pub(super) fn keeper<T>(&self, act: impl FnOnce(&mut crate::keeper::Keeper) -> T) -> T {
        act(&mut self.node.keeper.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

fn keys(secrets: &crate::record::LaneSecrets) -> Result<Keys, crate::record::RecordError> {
    let (sealer, opener) = (Sealer::new(&secrets.send)?, Opener::new(&secrets.receive)?);
    Ok(Keys { sealer, opener, start: CIPHER, end: CIPHER, spill: Vec::new(), taken: 0 })
}

/// Whether a peer that has so many lanes may bring another one while so many are free. Alone it gets half of them, and
/// each further peer half of what the others have left: none can take them all.
fn may_bring(lanes: usize, free: usize) -> bool {
    lanes <= free
}

/// A name for the log.
pub(super) fn shown(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_brings_as_many_lanes_as_it_can_leaves_some_to_others() {
        // As many as a worker has at least, and at most.
        for (all, peers) in [(16, 4), (768, 9)] {
            let mut free = all;
            let mut taken = Vec::new();
            for _ in 0..peers {
                let mut lanes = 0;
                while may_bring(lanes, free) && free > 0 {
                    (lanes, free) = (lanes + 1, free - 1);
                }
                taken.push(lanes);
            }
            assert!(taken[0] >= all / 2, "alone: {taken:?}");
            assert!(taken.iter().all(|&lanes| lanes > 0), "{taken:?}");
        }
    }
}
