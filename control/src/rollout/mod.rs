//! This node's part in a progressive rollout: its copy of the state, its measurements and its reports. The decisions are
//! in `dwcp_orchestration::rollout`, and [`tasks`] drives them.
mod observer;
pub(crate) mod operations;
pub(crate) mod report;
pub(crate) mod routes;
mod signed;
mod stored;
pub(crate) mod tasks;
pub(crate) mod webhook;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use dwcp_cluster::Cluster;
use dwcp_orchestration::rollout::Comparison;

use crate::cluster::gossip::Gossip;
use crate::monitoring::log_buffer::LogBuffer;
use crate::node::Node;
use crate::util::lock;
pub(crate) use observer::{Backlog, Observer, Role, Vitals, baseline};
pub(crate) use signed::{KEY, Signed, TABLE};
pub(crate) use stored::Stored;

/// What a rollout may use.
pub(crate) struct RolloutHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) log_buffer: Arc<LogBuffer>,
    pub(crate) rollouts: Arc<Rollouts>,
}

pub(crate) struct Rollouts {
    state_dir: PathBuf,
    /// Serialises transitions, and is held while they are recorded.
    pub(crate) changing: tokio::sync::Mutex<()>,
    current: Mutex<Option<Stored>>,
    progress: Mutex<Progress>,
    observer: Mutex<Observer>,
}

/// The latest analysis of a step.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Progress {
    /// The rollout's ID and the step's index.
    pub(crate) step: (u64, usize),
    pub(crate) comparison: Comparison,
    pub(crate) soaked_s: u64,
}

impl Rollouts {
    pub(crate) fn open(state_dir: &Path) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            changing: tokio::sync::Mutex::default(),
            current: Mutex::new(Stored::read(state_dir)),
            progress: Mutex::default(),
            observer: Mutex::default(),
        }
    }

    /// The running rollout, or else the last one.
    pub(crate) fn current(&self) -> Option<Stored> {
        lock(&self.current).clone()
    }

    /// Replaces the current rollout, and then stores it. It blocks on disk.
    pub(crate) fn replace(&self, stored: Stored) -> std::io::Result<()> {
        *lock(&self.current) = Some(stored.clone());
        stored.write(&self.state_dir)
    }

    /// Counts this start of control against a running rollout. It blocks on disk, and must precede all threads and
    /// listeners: a change that crashes control early would otherwise never be counted.
    pub(crate) fn count_start(&self) {
        let Some(mut stored) = self.current().filter(|stored| !stored.rollout().phase.is_final()) else {
            return;
        };
        stored.control_restarts = stored.control_restarts.saturating_add(1);
        if let Err(error) = self.replace(stored) {
            tracing::error!(component = "rollout", %error, "cannot store the rollout");
        }
    }

    /// The analysis of the rollout's current step, or the final one if the rollout has ended.
    pub(crate) fn progress(&self, rollout: &dwcp_orchestration::rollout::Rollout) -> Progress {
        let step = (rollout.plan.id, rollout.step);
        let latest = Some(*lock(&self.progress)).filter(|latest| latest.step == step).unwrap_or_default();
        if rollout.phase.is_final() { Progress { comparison: rollout.evidence, ..latest } } else { latest }
    }

    pub(crate) fn set_progress(&self, progress: Progress) {
        *lock(&self.progress) = progress;
    }

    pub(crate) fn observer(&self) -> MutexGuard<'_, Observer> {
        lock(&self.observer)
    }
}
