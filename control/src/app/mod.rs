//! The state that control's threads share, and the dispatch of the effects of each change. [`App`] consists of parts,
//! each with its own state and lock. Tasks and HTTP handlers call `App`, but it never calls them.
//!
//! # Lock order
//!
//! 1. `ActiveConfig::begin_change`, which is held while configuration files are read and written, or
//!    `Watches::table`, which is held while a watch is stored.
//! 2. [`App::lock`] and [`App::change`], which guard [`NodeState`]. They are held briefly, and never across an
//!    `await` or disk I/O.
//! 3. The lock of any other part. Code that holds one takes no other lock of `App`. The exception is gossip, which
//!    reads the cluster member's status under its lock.
//! 4. The log buffer, because code may log under any lock.
mod baselines;
mod ipc_signals;
mod listeners;
mod pings;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use dwcp_cluster::Cluster;
use dwcp_config::Config;
use dwcp_sys::doorbell::Doorbell;

use crate::auth::tokens::Keyring;
use crate::cluster::gossip::Gossip;
use crate::cluster::mesh::ActiveMesh;
use crate::fleet::state::deadlines::Deadlines;
use crate::fleet::state::orders::Orders;
use crate::fleet::state::pools::Pools;
use crate::health::HealthCache;
use crate::health::validation::Validator;
use crate::hooks::Arrivals;
use crate::models::Models;
use crate::monitoring::history::RecentRates;
use crate::monitoring::log_buffer::LogBuffer;
use crate::monitoring::nic_speed::NicSpeeds;
use crate::monitoring::stats::{HostLimits, HttpStats};
use crate::monitoring::traces::Traces;
use crate::prediction::Predictions;
use crate::rollout::Rollouts;
use crate::scheduler::Scheduler;
use crate::selector::Selector;
use crate::settings::ActiveConfig;
use crate::state::NodeState;
use crate::store::{LastBackup, Recovered, Store, StoreError};
use crate::swarm::Swarms;
use crate::transfers::draining::DrainMark;
use crate::transfers::roots::Roots;
use crate::tunnels::Tunnels;
use crate::util::{Now, lock, unix_ms};
use crate::watches::Watches;
use baselines::PendingBaselineLists;
use ipc_signals::IpcSignals;
use listeners::ListenerStatus;
pub(crate) use listeners::MetricsListener;
use pings::PendingPings;

/// The shared state of the process.
pub(crate) struct App {
    pub(crate) node_id: String,
    pub(crate) files: NodeFiles,
    pub(crate) config: ActiveConfig,
    pub(crate) mesh: ActiveMesh,
    pub(crate) store: Store,
    pub(crate) ipc: IpcSignals,
    pub(crate) pings: PendingPings,
    pub(crate) baseline_lists: PendingBaselineLists,
    pub(crate) arrivals: Arrivals,
    pub(crate) health: HealthCache,
    /// Wakes the monitor before its next tick.
    pub(crate) monitor_wake: tokio::sync::Notify,
    pub(crate) scheduler: Scheduler,
    pub(crate) http: HttpStats,
    pub(crate) recent_rates: RecentRates,
    pub(crate) listeners: ListenerStatus,
    pub(crate) models: Models,
    pub(crate) selector: Selector,
    pub(crate) nic_speeds: NicSpeeds,
    pub(crate) host_limits: HostLimits,
    pub(crate) traces: Traces,
    pub(crate) rollouts: Rollouts,
    pub(crate) swarms: Swarms,
    pub(crate) predictions: Predictions,
    /// Makes the sampler look for new jobs before its next tick.
    pub(crate) sampler_wake: tokio::sync::Notify,
    pub(crate) log_buffer: Arc<LogBuffer>,
    pub(crate) validator: Validator,
    /// This node's cluster membership, if any.
    pub(crate) cluster: Cluster,
    /// State gossiped between cluster members.
    pub(crate) gossip: Gossip,
    pub(crate) orders: Orders,
    pub(crate) deadlines: Deadlines,
    pub(crate) pools: Pools,
    pub(crate) watches: Watches,
    /// Token signing keys. Their lock is held while their file is written.
    tokens: Mutex<Keyring>,
    state: Mutex<NodeState>,
    start: Instant,
}

/// The files that control manages.
pub(crate) struct NodeFiles {
    pub(crate) state_dir: PathBuf,
    /// The database file. Temporary backup files are created in the same directory.
    pub(crate) store: PathBuf,
    /// Preserves the draining state across a crash of control.
    pub(crate) drain_mark: DrainMark,
    /// Pins the local paths of accepted jobs. `None` in unit tests, which have no runtime directory.
    pub(crate) roots: Option<Roots>,
}

/// The resources that are set up before the app.
pub(crate) struct AppParts {
    pub(crate) files: NodeFiles,
    pub(crate) config: ActiveConfig,
    pub(crate) log_buffer: Arc<LogBuffer>,
    pub(crate) store: Store,
    /// The state recovered from the store, or the error from opening it.
    pub(crate) recovered: Result<Recovered, StoreError>,
    pub(crate) doorbell: Doorbell,
}

impl App {
    /// Builds the state without starting any task.
    pub(crate) fn new(parts: AppParts) -> Self {
        let AppParts { files, config, log_buffer, store, recovered, doorbell } = parts;
        let settings = config.settings();
        let mesh = ActiveMesh::open(&files.state_dir, &settings.config);
        let mut state = NodeState::new(&mesh.current().config);
        state.faults.set_config_error(settings.load_error.as_ref().map(crate::settings::explain));
        match recovered {
            Ok(recovered) => state.handle_recovered(recovered),
            Err(error) => state.faults.handle_store_error("open", &error),
        }
        Self {
            node_id: node_id(&settings.config),
            config,
            mesh,
            store,
            ipc: IpcSignals::new(doorbell),
            pings: PendingPings::default(),
            baseline_lists: PendingBaselineLists::default(),
            arrivals: Arrivals::default(),
            health: HealthCache::default(),
            monitor_wake: tokio::sync::Notify::new(),
            scheduler: Scheduler::default(),
            http: HttpStats::default(),
            recent_rates: RecentRates::default(),
            listeners: ListenerStatus::default(),
            models: Models::open(&files.state_dir, &settings.config),
            selector: Selector::new(),
            nic_speeds: NicSpeeds::default(),
            host_limits: HostLimits::read(),
            traces: Traces::default(),
            rollouts: Rollouts::open(&files.state_dir),
            swarms: Swarms::default(),
            predictions: Predictions::open(&files.state_dir, &settings.config.prediction),
            sampler_wake: tokio::sync::Notify::new(),
            log_buffer,
            cluster: Cluster::new(&files.state_dir, dwcp_cluster::Timeouts::of(&settings.config))
                .with_audience(crate::fleet::state::audience::audience),
            validator: Validator::default(),
            gossip: Gossip::default(),
            deadlines: Deadlines::default(),
            orders: Orders::new(&files.state_dir),
            pools: Pools::default(),
            watches: Watches::default(),
            tokens: Mutex::new(Keyring::open(&files.state_dir)),
            files,
            state: Mutex::new(state),
            start: Instant::now(),
        }
    }

    /// An app with the default configuration, no logging, and a store in `state_dir`.
    #[cfg(test)]
    pub(crate) fn for_test(state_dir: &std::path::Path) -> Arc<Self> {
        let sources = crate::settings::Sources::default();
        let settings = crate::settings::load(&sources).unwrap();
        let file = state_dir.join("control.db");
        let (store, recovered) = Store::open(crate::store::Location::File(file.clone())).unwrap();
        let state_dir = state_dir.to_owned();
        Arc::new(Self::new(AppParts {
            files: NodeFiles { state_dir, store: file, drain_mark: DrainMark::default(), roots: None },
            config: ActiveConfig::new(settings, sources, crate::monitoring::log::detached_handle()),
            log_buffer: Arc::new(LogBuffer::new(std::time::SystemTime::UNIX_EPOCH.into())),
            store,
            recovered,
            doorbell: Doorbell::create().unwrap(),
        }))
    }

    /// The current monotonic and wall-clock time.
    pub(crate) fn now(&self) -> Now {
        Now { uptime: self.start.elapsed(), unix_ms: unix_ms() }
    }

    /// Locks the state. Use [`Self::change`] for a change that may cause a store write or a command.
    pub(crate) fn lock(&self) -> MutexGuard<'_, NodeState> {
        lock(&self.state)
    }

    /// Locks the token signing keys.
    pub(crate) fn tokens(&self) -> MutexGuard<'_, Keyring> {
        lock(&self.tokens)
    }

    /// Mutates the state, then dispatches the resulting store writes and wakes the IPC thread if there are commands.
    pub(crate) fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut NodeState, Now) -> R) -> R {
        let now = self.now();
        let mut state = self.lock();
        let result = change(&mut state, now);
        while let Some(effect) = state.jobs.poll_effect() {
            // A job is stored whenever it begins, changes or ends.
            self.scheduler.wake.notify_one();
            self.write_job(effect.record, effect.then);
        }
        if let Some(batch) = state.incoming.poll_batch() {
            // So is a job that a peer starts.
            self.scheduler.wake.notify_one();
            self.write_incoming(batch);
        }
        if state.peer_messages.take_news() {
            self.scheduler.wake.notify_one();
        }
        let has_commands = state.jobs.has_commands();
        drop(state);
        if has_commands {
            self.ipc.wake();
        }
        result
    }

    /// Changes the operator-added tunnels and sends the dataplane a new runtime configuration.
    pub(crate) fn change_tunnels(&self, change: impl FnOnce(&mut Tunnels)) {
        change(&mut self.lock().tunnels);
        self.ipc.resend_config();
    }

    /// Records a recent error for `/health?verbose=true`.
    pub(crate) fn note_error(&self, component: &str, kind: &str, message: &str) {
        self.lock().faults.note_error(component, kind, message);
    }

    /// Records a successful backup.
    pub(crate) fn note_backup(&self, bytes: u64) {
        self.lock().last_backup = Some(LastBackup { unix_ms: unix_ms(), bytes });
    }
}

fn node_id(config: &Config) -> String {
    if !config.node_name.is_empty() {
        return config.node_name.clone();
    }
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    host.unwrap_or_else(|| "node".into())
}
