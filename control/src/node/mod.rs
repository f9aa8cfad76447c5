//! What every feature builds on: the configuration, the store, and the state that changes with the job table. [`Node`]
//! dispatches the effects of each change. It knows no feature; features wait for its signals, or are [`Subscribers`].
//!
//! # Lock order
//!
//! 1. `ActiveConfig::begin_change`, which is held while configuration files and invitations are read and
//!    written, or `Watches::table` or `Node::changing_tunnels`, which are held while a watch or a tunnel is stored.
//! 2. [`Node::lock`] and [`Node::change`], which guard [`NodeState`]. They are held briefly, and never across an
//!    `await` or disk I/O.
//! 3. The lock of any other part. Code that holds one takes no other lock. The exception is gossip, which
//!    reads the cluster member's status under its lock.
//! 4. The log buffer and [`Node::work`], because code may report to them under any lock.
mod attachments;
mod baselines;
pub(crate) mod condition;
mod configuration;
pub(crate) mod draining;
mod ipc_signals;
pub(crate) mod own_files;
mod persist;
mod pings;
pub(crate) mod roots;
pub(crate) mod state;
mod stop_inhibitors;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use dwcp_config::Config;
use dwcp_sys::doorbell::Doorbell;
use tokio::sync::Notify;

use crate::jobs::JobRecord;
use crate::mesh::ActiveMesh;
use crate::node::draining::DrainMark;
use crate::node::roots::Roots;
use crate::node::state::NodeState;
use crate::settings::ActiveConfig;
use crate::store::{LastBackup, Recovered, Store, StoreError};
use crate::tunnels::Tunnels;
use crate::util::{Now, lock, unix_ms};
use crate::work::WorkLog;
use baselines::PendingBaselineLists;
use condition::Condition;
pub(crate) use configuration::ConfigEdit;
use ipc_signals::IpcSignals;
use pings::PendingPings;
use stop_inhibitors::StopInhibitors;

/// The handle of the node itself.
pub(crate) struct Node {
    pub(crate) node_id: String,
    pub(crate) files: NodeFiles,
    pub(crate) config: ActiveConfig,
    pub(crate) mesh: ActiveMesh,
    pub(crate) store: Store,
    pub(crate) ipc: IpcSignals,
    pub(crate) pings: PendingPings,
    pub(crate) baseline_lists: PendingBaselineLists,
    /// Starts a round of the scheduler before its next tick.
    pub(crate) jobs_changed: Notify,
    pub(crate) condition: Condition,
    pub(crate) work: WorkLog,
    pub(crate) stop_inhibitors: StopInhibitors,
    /// Held from the check of a tunnel until the store and the table agree on it.
    pub(crate) changing_tunnels: tokio::sync::Mutex<()>,
    subscribers: Subscribers,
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

/// The resources that are set up before the node.
pub(crate) struct NodeParts {
    pub(crate) files: NodeFiles,
    pub(crate) config: ActiveConfig,
    pub(crate) store: Store,
    /// The state recovered from the store, or the error from opening it.
    pub(crate) recovered: Result<Recovered, StoreError>,
    pub(crate) doorbell: Doorbell,
}

/// Functions that the node calls at once, possibly under its lock. Each receives the configuration in force.
pub(crate) struct Subscribers {
    pub(crate) job_ended: Subscriber<JobRecord>,
    pub(crate) incoming_ended: Subscriber<dwcp_api::IncomingTransfer>,
    pub(crate) reconfigured: Box<dyn Fn(&Config) + Send + Sync>,
}

type Subscriber<T> = Box<dyn Fn(&T, &Config) + Send + Sync>;

impl Node {
    /// Builds the state without starting any task.
    pub(crate) fn new(parts: NodeParts, subscribers: Subscribers, work: WorkLog) -> Self {
        let NodeParts { files, config, store, recovered, doorbell } = parts;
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
            files,
            jobs_changed: Notify::new(),
            condition: Condition::default(),
            work,
            stop_inhibitors: StopInhibitors::default(),
            changing_tunnels: tokio::sync::Mutex::default(),
            subscribers,
            state: Mutex::new(state),
            start: Instant::now(),
        }
    }

    /// The current monotonic and wall-clock time.
    pub(crate) fn now(&self) -> Now {
        Now { uptime: self.start.elapsed(), unix_ms: unix_ms() }
    }

    /// Updates the node's readiness, and tells the dataplane whether to postpone the transfers that peers start.
    pub(crate) fn announce_drain_change(&self) {
        self.ipc.resend_config();
        self.condition.note_change();
    }

    /// Locks the state. Use [`Self::change`] for a change that may cause a store write or a command.
    pub(crate) fn lock(&self) -> MutexGuard<'_, NodeState> {
        lock(&self.state)
    }

    /// Mutates the state, then dispatches the resulting store writes and wakes the IPC thread if there are commands.
    pub(crate) fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut NodeState, Now) -> R) -> R {
        let now = self.now();
        let mut state = self.lock();
        let result = change(&mut state, now);
        while let Some(effect) = state.jobs.poll_effect() {
            // A job is stored whenever it begins, changes or ends.
            self.jobs_changed.notify_one();
            self.write_job(effect.record, effect.then);
        }
        if let Some(batch) = state.incoming.poll_batch() {
            // So is a job that a peer starts.
            self.jobs_changed.notify_one();
            self.write_incoming(batch);
        }
        if state.peer_messages.take_news() {
            self.jobs_changed.notify_one();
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

/// The configured name of this node, or else that of its host.
pub(crate) fn node_id(config: &Config) -> String {
    if !config.node_name.is_empty() {
        return config.node_name.clone();
    }
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    host.unwrap_or_else(|| "node".into())
}
