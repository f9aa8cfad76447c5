//! Builds the features' handles from the bottom up. Only start-up and the router see them all.
use std::sync::Arc;

use axum::extract::FromRef;
use dwcp_cluster::{Cluster, Timeouts};

use crate::monitoring::log_buffer::LogBuffer;
use crate::node::{Node, NodeParts, Subscribers, node_id};
use crate::{
    auth, cluster, fleet, health, hooks, http, metrics, models, monitoring, pairing, prediction, rollout,
    scheduler, schedules, selector, traces, transfers, validation, watches,
};

/// Defines [`App`], and lets a handler extract each of its fields as `State`.
macro_rules! app {
    ($($field:ident: $handle:ty,)*) => {
        /// Every feature's handle.
        #[derive(Clone)]
        pub(crate) struct App { $(pub(crate) $field: Arc<$handle>,)* }

        $(impl FromRef<App> for Arc<$handle> {
            fn from_ref(app: &App) -> Self {
                Arc::clone(&app.$field)
            }
        })*
    };
}

app! {
    node: Node,
    log_buffer: LogBuffer,
    listeners: http::listeners::ListenerStatus,
    server: http::ServerHandle,
    arrivals: hooks::Arrivals,
    traces: traces::Traces,
    predictions: prediction::Predictions,
    cluster: cluster::ClusterHandle,
    models: models::ModelsHandle,
    selector: selector::SelectorHandle,
    rollout: rollout::RolloutHandle,
    validation: validation::ValidationHandle,
    fleet: fleet::Fleet,
    scheduler: scheduler::SchedulerHandle,
    transfers: transfers::TransfersHandle,
    watches: watches::WatchesHandle,
    schedules: schedules::SchedulesHandle,
    pairing: pairing::PairingHandle,
    health: health::HealthHandle,
    metrics: metrics::MetricsHandle,
}

/// Builds a handle from the variables that it shares and, after the semicolon, the state that it owns.
macro_rules! handle {
    ($handle:path: $($shared:ident),* $(; $($own:ident: $value:expr),*)?) => {{
        use $handle as Handle;
        Arc::new(Handle { $($shared: Arc::clone(&$shared),)* $($($own: $value),*)? })
    }};
}

impl App {
    /// Builds the state without starting any task.
    pub(crate) fn new(parts: NodeParts, log_buffer: Arc<LogBuffer>) -> Self {
        let config = &parts.config.settings().config;
        let directory = parts.files.state_dir.clone();
        let models = Arc::new(models::Models::open(&directory, config));
        let rollouts = Arc::new(rollout::Rollouts::open(&directory));
        let predictions = Arc::new(prediction::Predictions::open(&directory, &config.prediction));
        let cluster = Cluster::new(&directory, Timeouts::of(config));
        let cluster = Arc::new(cluster.with_audience(fleet::audience::AUDIENCE));
        let gossip = Arc::default();
        let http = Arc::default();
        let listeners = Arc::default();
        let work = crate::work::WorkLog::default();
        let arrivals = Arc::new(hooks::Arrivals::default());
        let traces: Arc<traces::Traces> = Arc::default();
        let subscribers =
            subscribe(node_id(config), traces.clone(), rollouts.clone(), arrivals.clone(), models.clone());
        let node = Arc::new(Node::new(parts, subscribers, work));

        let selector = handle!(selector::SelectorHandle: node, models; selector: selector::Selector::new());
        let rollout = handle!(rollout::RolloutHandle: node, cluster, gossip, log_buffer, rollouts);
        let validation =
            handle!(validation::ValidationHandle: node, cluster, listeners; validator: Default::default());
        let health =
            handle!(health::HealthHandle: node, cluster, gossip, models, http; cache: Default::default());
        let fleet = handle!(fleet::Fleet: node, cluster, gossip, predictions;
            core: Default::default(), swarms: Default::default(),
            recent_rates: Default::default(), started_watches: Default::default(),
            restoring: Default::default());
        let cluster = handle!(cluster::ClusterHandle: node, cluster, gossip);
        let scheduler = handle!(scheduler::SchedulerHandle: node, fleet, models, predictions;
            scheduler: Default::default());
        let transfers =
            handle!(transfers::TransfersHandle: node, cluster, scheduler; sampler_wake: Default::default());
        let schedules = handle!(schedules::SchedulesHandle: node, transfers; schedules: Default::default());
        Self {
            models: handle!(models::ModelsHandle: node, predictions, models),
            pairing: handle!(pairing::PairingHandle: node),
            watches: handle!(watches::WatchesHandle: node, fleet, transfers; watches: Default::default()),
            metrics: handle!(metrics::MetricsHandle: node, fleet, scheduler, schedules, rollout, selector, health, http,
                listeners;
                nic_speeds: Default::default(), host_limits: monitoring::stats::HostLimits::read()),
            server: handle!(http::ServerHandle: node, http, listeners;
                keyring: auth::tokens::Keyring::open(&directory).into()),
            node,
            log_buffer,
            listeners,
            arrivals,
            traces,
            predictions,
            cluster,
            selector,
            rollout,
            validation,
            fleet,
            scheduler,
            transfers,
            schedules,
            health,
        }
    }

    /// An app with the default configuration, no logging, and a store in `state_dir`.
    #[cfg(test)]
    pub(crate) fn for_test(state_dir: &std::path::Path) -> Self {
        let sources = crate::settings::Sources::default();
        let settings = crate::settings::load(&sources).unwrap();
        let file = state_dir.join("control.db");
        let (store, recovered) =
            crate::store::Store::open(crate::store::Location::File(file.clone())).unwrap();
        let state_dir = state_dir.to_owned();
        let files =
            crate::node::NodeFiles { state_dir, store: file, drain_mark: Default::default(), roots: None };
        let config =
            crate::settings::ActiveConfig::new(settings, sources, monitoring::log::detached_handle());
        let doorbell = dwcp_sys::doorbell::Doorbell::create().unwrap();
        let log_buffer = Arc::new(LogBuffer::new(std::time::SystemTime::UNIX_EPOCH.into()));
        Self::new(NodeParts { files, config, store, recovered, doorbell }, log_buffer)
    }
}

/// Connects the node to the features that follow its events.
fn subscribe(
    node_id: String,
    traces: Arc<traces::Traces>,
    rollouts: Arc<rollout::Rollouts>,
    arrivals: Arc<hooks::Arrivals>,
    models: Arc<models::Models>,
) -> Subscribers {
    Subscribers {
        job_ended: Box::new(move |job, config| {
            traces.record(&config.tracing, &node_id, job);
            rollouts.observer().handle_end(job, config.rollout.percent());
        }),
        incoming_ended: Box::new(move |transfer, config| arrivals.handle_end(transfer, &config.exports)),
        reconfigured: Box::new(move |config| models.configure(config)),
    }
}
