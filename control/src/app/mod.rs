//! What the threads of control share: jobs, peers, figures and health behind one lock, and the effects of each change.
//! Called by the link's thread, the store's thread and HTTP; holds the lock for short, never across a wait.
mod baselines;
mod configuration;
mod incoming;
mod link;
mod pings;
mod shared;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant, SystemTime};

use dwcp_api::Timestamp;
use dwcp_config::Config;
use dwcp_policy::RateLimiter;
use dwcp_sys::doorbell::Doorbell;

use self::pings::PingAnswer;
pub(crate) use self::shared::{Shared, Totals, UnderWay};
use crate::access::ApiKeys;
use crate::draining::DrainMark;
use crate::figures::{Figures, Rates};
use crate::history::Sampler;
use crate::jobs::{Jobs, Now, Then};
use crate::journal::Journal;
use crate::peers::Peers;
use crate::recovery::{Recoveries, Try};
use crate::settings::{Settings, Sources};
use crate::store::{Change, Recovered, Store, StoreError};
use crate::tunnels::Tunnels;

/// The shared state of the process.
pub(crate) struct App {
    /// Rings the link's thread: commands, a new plan, the end.
    pub(crate) wake: Doorbell,
    pub(crate) store: Store,
    pub(crate) http: crate::metrics::HttpCounters,
    pub(crate) health: RwLock<Arc<crate::health::Rendered>>,
    /// Wakes the monitor before its second is over.
    pub(crate) monitor_wake: tokio::sync::Notify,
    pub(crate) node_id: String,
    /// What control was started with.
    start_config: Config,
    /// What the dataplane was started with, once there was one.
    made: Mutex<Option<crate::link::Made>>,
    pub(crate) journal: Arc<Journal>,
    /// This node's part in a cluster, if it has any.
    pub(crate) cluster: crate::cluster::Cluster,
    /// What its members tell each other of themselves.
    pub(crate) sync: crate::sync::Sync,
    /// Keys that tokens are signed with. A lock of its own: their file is written under it.
    pub(crate) tokens: Mutex<crate::tokens::Keyring>,
    /// The store's file; copies are made beside it.
    pub(crate) store_file: std::path::PathBuf,
    /// Tells the next control that the node drains.
    pub(crate) drain_mark: DrainMark,
    /// Pins the paths of accepted jobs; none in unit tests, which have no directories.
    pub(crate) roots: Option<crate::roots::Roots>,
    sources: Sources,
    level: crate::log::LevelHandle,
    /// One change of the configuration at a time.
    changing: Mutex<()>,
    start: Instant,
    shared: Mutex<Shared>,
    settings: RwLock<Arc<Settings>>,
    generation: AtomicU64,
    is_stopping: AtomicBool,
    link_alive_ms: AtomicU64,
    wants_restart: AtomicBool,
    wants_reattach: AtomicBool,
    pings: Mutex<std::collections::HashMap<u64, PingAnswer>>,
    next_ping: AtomicU64,
    baselines: Mutex<baselines::Awaited>,
}

impl App {
    /// Puts everything together; starts nothing. `found` is what the store knew, or why nobody knows yet.
    pub(crate) fn new(
        start: crate::Start,
        store: Store,
        found: Result<Recovered, StoreError>,
        wake: Doorbell,
    ) -> Self {
        let crate::Start { settings, sources, journal, level } = start;
        let config = &settings.config;
        let mut peers = Peers::default();
        peers.handle_config(config);
        let mut shared = Shared {
            keys: ApiKeys::default(),
            limiter: RateLimiter::new(config.security.rate_limit, CLIENTS_MAX),
            strangers: RateLimiter::new(config.security.rate_limit, CLIENTS_MAX),
            certificates: Vec::new(),
            tunnels: Tunnels::default(),
            jobs: Jobs::new(config),
            incoming: crate::incoming::Incoming::default(),
            peers,
            recoveries: Recoveries::new(config),
            dataplane: None,
            fingerprint: None,
            figures: Figures::default(),
            rates: Rates::default(),
            sampler: Sampler::default(),
            given: None,
            links: Vec::new(),
            recent_errors: VecDeque::new(),
            totals: Totals::default(),
            link_trouble: None,
            is_version_wrong: false,
            store_trouble: None,
            agreement: None,
            news: None,
            config_trouble: settings.trouble.as_ref().map(crate::settings::explain),
            backup: None,
            metrics_listener: None,
            attached_ns: 0,
            last_instance: None,
        };
        match found {
            Ok(recovered) => shared.handle_recovered(recovered),
            Err(error) => {
                shared.note_error("store", "open", &error.to_string());
                shared.store_trouble = Some(error.to_string());
            }
        }
        Self {
            wake,
            store,
            http: crate::metrics::HttpCounters::default(),
            health: RwLock::new(Arc::new(crate::health::Rendered::starting())),
            monitor_wake: tokio::sync::Notify::new(),
            node_id: node_id(config),
            start_config: config.clone(),
            made: Mutex::default(),
            journal,
            cluster: crate::cluster::Cluster::new(std::path::Path::new("")),
            sync: crate::sync::Sync::default(),
            tokens: Mutex::default(),
            store_file: std::path::PathBuf::new(),
            drain_mark: DrainMark::default(),
            roots: None,
            sources,
            level,
            changing: Mutex::new(()),
            start: Instant::now(),
            shared: Mutex::new(shared),
            settings: RwLock::new(Arc::new(settings)),
            generation: AtomicU64::new(unix_ms()),
            is_stopping: AtomicBool::new(false),
            link_alive_ms: AtomicU64::new(0),
            wants_restart: AtomicBool::new(false),
            wants_reattach: AtomicBool::new(false),
            pings: Mutex::default(),
            next_ping: AtomicU64::new(1),
            baselines: Mutex::default(),
        }
    }

    /// Both clocks.
    pub(crate) fn now(&self) -> Now {
        Now { uptime: self.start.elapsed(), unix_ms: unix_ms() }
    }

    /// The lock. A thread that panicked with it has left whole values behind: every change is one assignment.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keys of tokens. A thread that panicked with them has left whole values behind.
    pub(crate) fn tokens(&self) -> MutexGuard<'_, crate::tokens::Keyring> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes shared state, then carries out what follows for store and link.
    pub(crate) fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut Shared, Now) -> R) -> R {
        let now = self.now();
        let mut shared = self.lock();
        let result = change(&mut shared, now);
        while let Some(effect) = shared.jobs.poll_effect() {
            self.write(effect.record, effect.then);
        }
        if let Some(batch) = shared.incoming.poll_batch() {
            self.write_incoming(batch);
        }
        let has_commands = shared.jobs.has_commands();
        drop(shared);
        if has_commands {
            self.ring();
        }
        result
    }

    fn write(self: &Arc<Self>, record: crate::jobs::JobRecord, then: Then) {
        let change = if matches!(then, Then::Created(_)) { Change::Insert } else { Change::Update };
        let (app, id) = (Arc::clone(self), record.id);
        self.store.write(record, change, move |result| app.handle_stored(id, then, result));
    }

    fn handle_stored(self: &Arc<Self>, id: u64, then: Then, result: Result<(), StoreError>) {
        let is_over = matches!(then, Then::End) && result.is_ok();
        let is_changed = self.change(|shared, now| {
            let stored = result.as_ref().copied().map_err(ToString::to_string);
            shared.jobs.handle_stored(id, then, stored, now);
            shared.handle_store_result(result)
        });
        if let Some(roots) = self.roots.as_ref().filter(|_| is_over) {
            roots.release(id);
        }
        if is_changed {
            crate::health::check(self, crate::health::Round::Changed);
        }
    }

    /// Does what recovery wants done now.
    pub(crate) fn recover(self: &Arc<Self>) {
        for wanted in self.change(|shared, now| shared.recoveries.poll(now)) {
            match wanted {
                Try::Dataplane => self.recover_dataplane(),
                Try::Store => {
                    let app = Arc::clone(self);
                    self.store.probe(move |result| app.handle_probed(result));
                }
            }
        }
    }

    fn handle_probed(self: &Arc<Self>, result: Result<Option<Recovered>, StoreError>) {
        let (result, recovered) = match result {
            Ok(recovered) => (Ok(()), recovered),
            Err(error) => (Err(error), None),
        };
        let is_new = recovered.is_some();
        let is_changed = self.change(|shared, _| {
            if let Some(recovered) = recovered {
                shared.handle_recovered(recovered);
            }
            shared.handle_store_result(result)
        });
        if is_new {
            // As after a start: the dataplane is asked what it has, and told of the tunnels.
            self.wants_reattach.store(true, Ordering::Release);
            self.ring();
        }
        if is_changed {
            crate::health::check(self, crate::health::Round::Changed);
        }
    }

    /// Whether the dataplane is to be attached to anew; true once.
    pub(crate) fn takes_reattach(&self) -> bool {
        self.wants_reattach.swap(false, Ordering::AcqRel)
    }

    fn recover_dataplane(self: &Arc<Self>) {
        let is_stuck = self.change(|shared, now| {
            // It has failed once more: the last try, or the first look, was in vain.
            shared.jobs.gate.node().handle_failure(now.uptime);
            crate::health::is_stuck(shared)
        });
        self.wants_restart.store(is_stuck, Ordering::Release);
        self.ring();
    }

    /// Whether the attached dataplane is to be ended; true once for each try.
    pub(crate) fn takes_restart(&self) -> bool {
        self.wants_restart.swap(false, Ordering::AcqRel)
    }

    fn ring(&self) {
        if let Err(error) = self.wake.ring() {
            tracing::error!(component = "link", %error, "link not woken");
        }
    }

    /// Changes the tunnels that operators added; the dataplane hears of it with the next plan, which is made now.
    pub(crate) fn change_tunnels(&self, change: impl FnOnce(&mut Tunnels)) {
        change(&mut self.lock().tunnels);
        self.renew_plan();
    }

    /// Makes the dataplane hear of a new plan.
    pub(crate) fn renew_plan(&self) {
        self.generation.fetch_add(1, Ordering::Release);
        self.ring();
    }

    /// Ends the link's thread at its next turn.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.ring();
    }

    /// Keeps one of the last errors for `/health?verbose=true`.
    pub(crate) fn note_error(&self, component: &str, kind: &str, message: &str) {
        self.lock().note_error(component, kind, message);
    }

    /// A copy of the state was made.
    pub(crate) fn note_backup(&self, bytes: u64) {
        self.lock().backup = Some((unix_ms(), bytes));
    }

    /// How long the link's thread has not turned.
    pub(crate) fn link_idle(&self) -> Duration {
        let alive = Duration::from_millis(self.link_alive_ms.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(alive)
    }
}

fn node_id(config: &Config) -> String {
    if !config.node_name.is_empty() {
        return config.node_name.clone();
    }
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    host.unwrap_or_else(|| "node".into())
}

fn unix_ms() -> u64 {
    Timestamp::from(SystemTime::now()).unix_ms()
}

/// Clients whose requests are counted at once.
const CLIENTS_MAX: usize = 10_000;
