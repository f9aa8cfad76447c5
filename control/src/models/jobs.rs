//! The list of training jobs. It is stored in a file, so that a job interrupted by a restart is reported as failed
//! instead of being forgotten. One job runs at a time.
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use dwcp_api::{Timestamp, TrainingJob, TrainingResult, TrainingState};
use dwcp_inference::model::Component;
use dwcp_sys::fs::Durability;

use crate::util::{lock, unix_ms};

/// The number of jobs that are remembered.
const JOBS_MAX: usize = 100;
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The recent training jobs.
pub(crate) struct TrainingJobs {
    path: PathBuf,
    /// Oldest first. The lock is held while the file is written, so every method blocks.
    jobs: Mutex<Vec<TrainingJob>>,
}

/// The reason why a job was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("training job {0} is still running; wait for it to end")]
    Busy(u64),
    #[error("cannot store the training job: {0}")]
    Store(#[from] io::Error),
}

impl TrainingJobs {
    /// Reads the list in `directory`. An unreadable list is reported and replaced by an empty one.
    pub(super) fn open(directory: &Path) -> Self {
        let path = directory.join("jobs.json");
        let mut jobs = read(&path).unwrap_or_else(|error| {
            tracing::warn!(component = "ml", path = %path.display(), %error, "cannot read the training jobs");
            Vec::new()
        });
        for job in jobs.iter_mut().filter(|job| job.state == TrainingState::Running) {
            job.state = TrainingState::Failed;
            job.error = Some("control stopped during the training; run `dwcp ml retrain` again".to_owned());
        }
        Self { path, jobs: Mutex::new(jobs) }
    }

    /// Stores a new running job.
    pub(crate) fn start(&self, component: Component) -> Result<TrainingJob, StartError> {
        let mut jobs = lock(&self.jobs);
        if let Some(running) = jobs.iter().find(|job| job.state == TrainingState::Running) {
            return Err(StartError::Busy(running.id));
        }
        let job = TrainingJob {
            schema: TrainingJob::SCHEMA,
            id: jobs.last().map_or(1, |job| job.id.wrapping_add(1)),
            component: component.name().to_owned(),
            state: TrainingState::Running,
            started_at: Timestamp::from_unix_ms(unix_ms()),
            finished_at: None,
            result: None,
            error: None,
        };
        let mut kept = jobs[jobs.len().saturating_sub(JOBS_MAX - 1)..].to_vec();
        kept.push(job.clone());
        self.write(&kept)?;
        *jobs = kept;
        Ok(job)
    }

    /// Records the end of a job.
    pub(crate) fn finish(&self, id: u64, outcome: Result<TrainingResult, String>) {
        let mut jobs = lock(&self.jobs);
        let Some(job) = jobs.iter_mut().find(|job| job.id == id) else { return };
        job.finished_at = Some(Timestamp::from_unix_ms(unix_ms()));
        let part = job.component.as_str();
        match outcome {
            Ok(result) => {
                let (model, promoted) = (result.model.as_str(), result.improved);
                tracing::info!(component = "ml", job = id, part, model, promoted, "training finished");
                job.state = if promoted { TrainingState::Promoted } else { TrainingState::NotPromoted };
                job.result = Some(result);
            }
            Err(error) => {
                tracing::warn!(component = "ml", job = id, part, error, "training failed");
                (job.state, job.error) = (TrainingState::Failed, Some(error));
            }
        }
        if let Err(error) = self.write(&jobs) {
            tracing::warn!(component = "ml", job = id, %error, "cannot store the result of the training job");
        }
    }

    pub(crate) fn find(&self, id: u64) -> Option<TrainingJob> {
        lock(&self.jobs).iter().find(|job| job.id == id).cloned()
    }

    pub(super) fn latest(&self, component: Component) -> Option<TrainingJob> {
        lock(&self.jobs).iter().rfind(|job| job.component == component.name()).cloned()
    }

    fn write(&self, jobs: &[TrainingJob]) -> io::Result<()> {
        std::fs::create_dir_all(dwcp_sys::fs::parent(&self.path))?;
        dwcp_sys::fs::replace(&self.path, &serde_json::to_vec(jobs)?, 0o644, Durability::Synced)
    }
}

fn read(path: &Path) -> io::Result<Vec<TrainingJob>> {
    if !path.is_file() {
        return Ok(Vec::new());
    }
    Ok(serde_json::from_reader(io::BufReader::new(std::fs::File::open(path)?.take(FILE_BYTES_MAX)))?)
}
