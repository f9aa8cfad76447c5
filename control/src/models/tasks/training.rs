//! Runs a training job on the node's own records. The new model becomes active only if it beats both the heuristic and
//! the active model on held-out data; otherwise it becomes the candidate.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use dwcp_api::{TrainingJob, TrainingResult};
use dwcp_inference::model::Component;
use dwcp_models::{Progress, TRAINER_ADVICE, TRAINER_NAME, Trained, Training};
use dwcp_outcome::CauseKind;

use crate::models::arrivals::{ARRIVALS_MAX, arrivals_csv};
use crate::models::{ModelsHandle, StartError};
use crate::store::PageQuery;
use crate::work::Work;

/// The parameters of a job.
pub(crate) struct Request {
    /// The result of [`trainer`].
    pub(crate) program: PathBuf,
    pub(crate) component: Component,
    pub(crate) seed: u64,
    pub(crate) budget: Duration,
}

/// The path of `dwcp-train`, which is next to this program if it is installed. Blocks.
///
/// # Errors
/// A message for the operator if it is not there.
pub(crate) fn trainer() -> Result<PathBuf, String> {
    let own_path = std::env::current_exe().map_err(|error| format!("cannot find {TRAINER_NAME}: {error}"))?;
    let program = own_path.with_file_name(TRAINER_NAME);
    if !program.is_file() {
        return Err(format!("{} is missing; {TRAINER_ADVICE}", program.display()));
    }
    Ok(program)
}

/// Stores a job and starts it. Blocks until it is stored.
pub(crate) fn start(handle: &Arc<ModelsHandle>, request: Request) -> Result<TrainingJob, StartError> {
    let job = handle.models.training.start(request.component)?;
    let (id, owner) = (job.id, Arc::clone(handle));
    tracing::info!(component = "ml", job = id, part = request.component.name(), "training started");
    // The trainer dies with the thread that starts it, so that thread cannot come from a pool.
    let spawned = std::thread::Builder::new().name("training".into()).spawn(move || {
        let outcome = run(&owner, &request).map_err(|error| format!("{error:#}"));
        if let Err(error) = &outcome {
            owner
                .node
                .work
                .fail(Work::Training.trouble(CauseKind::Unknown, format!("training job {id}: {error}")));
        }
        owner.models.training.finish(id, outcome);
    });
    if let Err(error) = spawned {
        handle.models.training.finish(id, Err(format!("cannot start a thread: {error}")));
    }
    Ok(job)
}

fn run(handle: &Arc<ModelsHandle>, request: &Request) -> anyhow::Result<TrainingResult> {
    let (component, directory) = (request.component, &handle.models.directory);
    let (data, scratch) = (directory.training_data(component), directory.path().join("scratch"));
    std::fs::create_dir_all(&data)
        .and_then(|()| write_training_data(handle, component, &data))
        .with_context(|| format!("cannot write the training data to {}", data.display()))?;
    // A crash may have left files here. If they cannot be removed, the trainer overwrites them or fails.
    drop(std::fs::remove_dir_all(&scratch));
    std::fs::create_dir_all(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
    let present = handle.models.active(component).model.ok();
    let training = Training {
        program: &request.program,
        component,
        data: &[data],
        seed: request.seed,
        budget: request.budget,
        present: present.as_ref(),
        scratch: &scratch,
        progress: Progress::Hidden,
    };
    let trained = training.run().map_err(|error| anyhow::Error::msg(error.to_string()));
    drop(std::fs::remove_dir_all(&scratch));
    let Trained { model, mut result } = trained?;
    // If an operator changed the active model meanwhile, the new model was compared with an outdated one, so it is not
    // activated.
    result.improved &= handle.models.active(component).id() == present.map(|model| model.file().id());
    let stored = if result.improved { directory.activate(&model) } else { directory.propose(&model) };
    handle.models.reload(component);
    stored.map_err(|error| anyhow::Error::msg(error.to_string()))?;
    Ok(result)
}

/// Writes the records that a component keeps in memory or in the store to `directory`.
fn write_training_data(handle: &ModelsHandle, component: Component, directory: &Path) -> io::Result<()> {
    match component {
        // The selector's log is already there.
        Component::Compression => Ok(()),

        Component::Predictor => handle.predictions.write_traces(directory).map(drop),

        Component::Allocator => write_workload(handle, directory),
    }
}

/// Writes the capacities of the node's links and the arrivals of its sends. It blocks, and needs no runtime.
fn write_workload(handle: &ModelsHandle, directory: &Path) -> io::Result<()> {
    handle.predictions.write_traces(directory)?;
    let page =
        handle.node.store.page(PageQuery { state: None, peer: None, below: None, limit: ARRIVALS_MAX });
    let records =
        tokio::runtime::Builder::new_current_thread().build()?.block_on(page).map_err(io::Error::other)?;
    std::fs::write(directory.join("arrivals.csv"), arrivals_csv(&records))
}
