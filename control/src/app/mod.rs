//! State shared by control's threads: jobs, peers, statistics and health behind one lock. Also dispatches the effects
//! of each change. The IPC thread, the store thread and HTTP handlers hold the lock briefly and never while waiting.
mod baselines;
mod configuration;
mod incoming;
mod ipc;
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
pub(crate) use self::shared::{ActiveCounts, Shared, Totals};
use crate::api_keys::ApiKeys;
use crate::draining::DrainMark;
use crate::history::Sampler;
use crate::jobs::{AfterCommit, Jobs, Now};
use crate::log_buffer::Journal;
use crate::peers::Peers;
use crate::recovery::{Recoveries, RecoveryAction};
use crate::settings::{Settings, Sources};
use crate::stats::{Figures, Rates};
use crate::store::{Change, Recovered, Store, StoreError};
use crate::tunnels::Tunnels;

/// The shared state of the process.
pub(crate) struct App {
    /// Wakes the IPC thread for commands, a configuration change or shutdown.
    pub(crate) wake: Doorbell,
    pub(crate) store: Store,
    pub(crate) http: crate::metrics::HttpCounters,
    pub(crate) health: RwLock<Arc<crate::health::Rendered>>,
    /// Wakes the monitor before its next tick.
    pub(crate) monitor_wake: tokio::sync::Notify,
    pub(crate) node_id: String,
    /// Control's configuration at startup.
    start_config: Config,
    /// The dataplane's configuration at startup, once one has attached.
    dataplane_startup: Mutex<Option<crate::ipc::StartupConfig>>,
    pub(crate) journal: Arc<Journal>,
    /// This node's cluster membership, if any.
    pub(crate) cluster: crate::cluster::Cluster,
    /// State gossiped between cluster members.
    pub(crate) sync: crate::gossip::Sync,
    /// Token signing keys. They have a separate lock because it is held while their file is written.
    pub(crate) tokens: Mutex<crate::tokens::Keyring>,
    /// The database file. Temporary backup files are created in the same directory.
    pub(crate) store_file: std::path::PathBuf,
    /// Preserves the draining state across a crash of control.
    pub(crate) drain_mark: DrainMark,
    /// Pins the paths of accepted jobs; none in unit tests, which have no directories.
    pub(crate) roots: Option<crate::roots::Roots>,
    sources: Sources,
    level: crate::log::LevelHandle,
    /// Serializes configuration changes.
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
    baselines: Mutex<baselines::PendingLists>,
}

impl App {
    /// Builds the state without starting any task. `found` is the state recovered from the store, or the error from
    /// opening it.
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
            anonymous_limiter: RateLimiter::new(config.security.rate_limit, CLIENTS_MAX),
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
            ipc_error: None,
            is_version_mismatch: false,
            store_error: None,
            agreement: None,
            news: None,
            config_error: settings.trouble.as_ref().map(crate::settings::explain),
            backup: None,
            metrics_listener: None,
            attached_ns: 0,
            last_instance: None,
        };
        match found {
            Ok(recovered) => shared.handle_recovered(recovered),
            Err(error) => {
                shared.note_error("store", "open", &error.to_string());
                shared.store_error = Some(error.to_string());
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
            dataplane_startup: Mutex::default(),
            journal,
            cluster: crate::cluster::Cluster::new(std::path::Path::new("")),
            sync: crate::gossip::Sync::default(),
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

    /// The current monotonic and wall-clock time.
    pub(crate) fn now(&self) -> Now {
        Now { uptime: self.start.elapsed(), unix_ms: unix_ms() }
    }

    /// Locks the state. Poisoning is ignored: every change is a single assignment, so a panic leaves consistent values.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the token signing keys. Poisoning is ignored, as in [`Self::lock`].
    pub(crate) fn tokens(&self) -> MutexGuard<'_, crate::tokens::Keyring> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Mutates the state, then dispatches the resulting store writes and wakes the IPC thread if there are commands.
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

    fn write(self: &Arc<Self>, record: crate::jobs::JobRecord, then: AfterCommit) {
        let change = if matches!(then, AfterCommit::Created(_)) { Change::Insert } else { Change::Update };
        let (app, id) = (Arc::clone(self), record.id);
        self.store.write(record, change, move |result| app.handle_stored(id, then, result));
    }

    fn handle_stored(self: &Arc<Self>, id: u64, then: AfterCommit, result: Result<(), StoreError>) {
        let has_ended = matches!(then, AfterCommit::End) && result.is_ok();
        let is_changed = self.change(|shared, now| {
            let stored = result.as_ref().copied().map_err(ToString::to_string);
            shared.jobs.handle_stored(id, then, stored, now);
            shared.handle_store_result(result)
        });
        if let Some(roots) = self.roots.as_ref().filter(|_| has_ended) {
            roots.release(id);
        }
        if is_changed {
            crate::health::check(self, crate::health::Round::Changed);
        }
    }

    /// Runs the recovery attempts that are due.
    pub(crate) fn recover(self: &Arc<Self>) {
        for wanted in self.change(|shared, now| shared.recoveries.poll(now)) {
            match wanted {
                RecoveryAction::Dataplane => self.recover_dataplane(),
                RecoveryAction::Store => {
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
            // Reattach as at startup, to query the dataplane's jobs and send it the tunnels.
            self.wants_reattach.store(true, Ordering::Release);
            self.ring();
        }
        if is_changed {
            crate::health::check(self, crate::health::Round::Changed);
        }
    }

    /// Returns and clears the request to reattach to the dataplane.
    pub(crate) fn take_reattach_request(&self) -> bool {
        self.wants_reattach.swap(false, Ordering::AcqRel)
    }

    fn recover_dataplane(self: &Arc<Self>) {
        let is_stuck = self.change(|shared, now| {
            // Count a failure: the previous recovery attempt or the initial check did not succeed.
            shared.jobs.gate.node().handle_failure(now.uptime);
            crate::health::is_stuck(shared)
        });
        self.wants_restart.store(is_stuck, Ordering::Release);
        self.ring();
    }

    /// Returns and clears the request to kill the attached dataplane.
    pub(crate) fn take_restart_request(&self) -> bool {
        self.wants_restart.swap(false, Ordering::AcqRel)
    }

    fn ring(&self) {
        if let Err(error) = self.wake.ring() {
            tracing::error!(component = "link", %error, "cannot wake the IPC thread");
        }
    }

    /// Changes the operator-added tunnels and sends the dataplane a new runtime configuration.
    pub(crate) fn change_tunnels(&self, change: impl FnOnce(&mut Tunnels)) {
        change(&mut self.lock().tunnels);
        self.renew_plan();
    }

    /// Makes the IPC thread send a new runtime configuration.
    pub(crate) fn renew_plan(&self) {
        self.generation.fetch_add(1, Ordering::Release);
        self.ring();
    }

    /// Stops the IPC thread at its next loop iteration.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.ring();
    }

    /// Records a recent error for `/health?verbose=true`.
    pub(crate) fn note_error(&self, component: &str, kind: &str, message: &str) {
        self.lock().note_error(component, kind, message);
    }

    /// Records a successful backup.
    pub(crate) fn note_backup(&self, bytes: u64) {
        self.lock().backup = Some((unix_ms(), bytes));
    }

    /// Time since the IPC thread's last loop iteration.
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

/// Maximum number of clients that a rate limiter tracks.
const CLIENTS_MAX: usize = 10_000;
