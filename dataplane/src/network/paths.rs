//! Shares the node's [`PathTable`] among threads. They lock it when a lane opens or closes and ten times a second, never
//! per chunk. The connector thread performs its outputs.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dwcp_engine::paths::{
    Ending, LaneCounters, LaneDecision, LaneWatch, PathTable, Requester, Ticket, Usage,
};
use dwcp_engine::{PathId, PeerId, Time};
use nix::sys::eventfd::EventFd;

/// The path table and its clock.
#[derive(Debug)]
pub struct SharedPaths {
    table: Mutex<PathTable>,
    /// The recent addresses of the peers' host names, each with the time of its latest lookup.
    names: Mutex<BTreeMap<String, BTreeMap<SocketAddr, Instant>>>,
    start: Instant,
    driver: OnceLock<Arc<EventFd>>,
}

/// A lane's place in the table. Dropping it reports the end of the lane.
#[derive(Debug)]
pub struct PathLease {
    paths: Arc<SharedPaths>,
    ticket: Ticket,
    watch: LaneWatch,
    /// Weak references to it show whether the lane is still open.
    pub(crate) lifetime: Arc<()>,
    /// How the lane has ended, once it has.
    pub(crate) ending: Ending,
}

/// A standing request for the lanes of tunnels or of a swarm link. Dropping it withdraws the request.
#[derive(Debug)]
pub(crate) struct LaneRequest {
    paths: Arc<SharedPaths>,
    peer: PeerId,
    usage: Usage,
    lanes: u16,
}

impl Default for SharedPaths {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            names: Mutex::default(),
            start: Instant::now(),
            driver: OnceLock::new(),
        }
    }
}

impl SharedPaths {
    /// Sets the eventfd that wakes the thread which performs the outputs.
    pub(crate) fn set_driver(&self, wake: Arc<EventFd>) {
        self.driver.get_or_init(|| wake);
    }

    /// Calls `act` with the locked table and the time. It must not drop a [`PathLease`] or a request.
    pub fn with<R>(&self, act: impl FnOnce(&mut PathTable, Time) -> R) -> R {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let result = act(&mut table, self.start.elapsed().as_nanos() as Time);
        let has_output = table.has_output();
        drop(table);
        if has_output && let Some(wake) = self.driver.get() {
            // This fails only if the counter is full, and then the thread wakes up anyway.
            let _ = wake.write(1);
        }
        result
    }

    /// The IP addresses of `host:port`, as far as they are known.
    pub(crate) fn remotes(&self, address: &str) -> Vec<SocketAddr> {
        if let Ok(literal) = address.parse() {
            return vec![literal];
        }
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.get(address).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Records the result of a lookup. Returns whether it has changed [`Self::remotes`].
    pub(crate) fn record_lookup(&self, address: &str, remotes: &[SocketAddr]) -> bool {
        let now = Instant::now();
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let known = names.entry(address.to_owned()).or_default();
        let previous: Vec<_> = known.keys().copied().collect();
        // A server may rotate its answers, and the paths must not change with each one.
        let has_room = known.len() < REMOTES_MAX;
        known.retain(|_, seen_at| has_room && now < *seen_at + REMOTE_LIFETIME);
        known.extend(remotes.iter().map(|remote| (*remote, now)));
        known.keys().ne(&previous)
    }

    /// Forgets the host names that are no longer configured.
    pub(crate) fn retain_names(&self, is_configured: impl Fn(&str) -> bool) {
        self.names.lock().unwrap_or_else(PoisonError::into_inner).retain(|name, _| is_configured(name));
    }

    /// `counters` are those of the lane after its handshake.
    pub(crate) fn lease(self: &Arc<Self>, ticket: Ticket, counters: LaneCounters) -> PathLease {
        let mut lease = PathLease {
            paths: Arc::clone(self),
            ticket,
            watch: LaneWatch::new(counters),
            lifetime: Arc::default(),
            ending: Ending::Closed,
        };
        // The handshake has measured the RTT.
        lease.observe(counters);
        lease
    }

    pub(crate) fn request(self: &Arc<Self>, peer: PeerId, usage: Usage) -> LaneRequest {
        LaneRequest { paths: Arc::clone(self), peer, usage, lanes: 0 }
    }
}

impl PathLease {
    pub(crate) const fn path(&self) -> PathId {
        self.ticket.path
    }

    /// Reports the lane's counters to the table.
    pub(crate) fn observe(&mut self, counters: LaneCounters) {
        self.paths.with(|table, now| {
            table.handle_observation(now, self.ticket, &self.watch.observe(now, counters))
        });
    }

    pub(crate) fn decision(&self) -> LaneDecision {
        self.paths.with(|table, now| table.decision(now, self.ticket))
    }

    /// See [`PathTable::needs_ping`].
    pub(crate) fn needs_ping(&self, is_awaited: bool) -> bool {
        self.paths.with(|table, now| table.needs_ping(now, self.ticket.path, is_awaited))
    }
}

impl Drop for PathLease {
    fn drop(&mut self) {
        self.paths.with(|table, now| table.handle_lane_down(now, self.ticket, self.ending));
    }
}

impl LaneRequest {
    pub(crate) fn set(&mut self, lanes: u16) {
        if std::mem::replace(&mut self.lanes, lanes) != lanes {
            self.paths.with(|table, now| table.want(now, self.peer, self.usage, Requester::Owner, lanes));
        }
    }
}

impl Drop for LaneRequest {
    fn drop(&mut self) {
        self.set(0);
    }
}

const REMOTE_LIFETIME: Duration = Duration::from_secs(60);
const REMOTES_MAX: usize = 32;
