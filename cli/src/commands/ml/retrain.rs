//! `dwcp ml retrain`. Without `--data`, control trains on the node's own records. With it, this command runs the
//! trainer, so the data is read with the caller's permissions and not with the node's.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{RetrainRequest, TrainingJob, TrainingResult, TrainingState, ValidationLosses};
use dwcp_inference::catalog::AnyModel;
use dwcp_models::{BUDGET_DEFAULT, Progress, TRAINER_ADVICE, TRAINER_NAME, Trained, Training};
use serde_json::json;

use super::files::{Output, shown};
use super::node::{Change, Node};
use crate::arguments::Retrain;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::server::locate;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(context: &Context, arguments: &Retrain) -> Result<Code, CliError> {
    if arguments.data.is_empty() {
        on_the_node(context, arguments).await
    } else {
        here(context, arguments).await
    }
}

async fn on_the_node(context: &Context, arguments: &Retrain) -> Result<Code, CliError> {
    let client = context.client()?;
    let request = RetrainRequest {
        component: arguments.target.component.name().to_owned(),
        seed: Some(arguments.seed),
        budget_seconds: arguments.budget.map(|budget| budget.as_secs()),
    };
    let mut job = client.retrain(&request).await?;
    if arguments.wait {
        context
            .note(&format!("training job {} started; it continues if this command is interrupted", job.id));
        job = wait(&context.polling(&client), job.id).await?;
    }
    if context.json { output::json(&job) } else { output::result(&render_job(&job)) }?;
    if job.state == TrainingState::Running {
        context.note("`dwcp ml status` shows the result");
    }
    Ok(if job.state == TrainingState::Failed { Code::General } else { Code::Ok })
}

/// Polls until the job has ended. If control restarts, it reports the job as failed.
async fn wait(client: &Client, id: u64) -> Result<TrainingJob, CliError> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let job = client.training_job(id).await;
        let job = job.map_err(CliError::unobserved("the training may continue; see `dwcp ml status`"))?;
        if job.state != TrainingState::Running {
            return Ok(job);
        }
    }
}

async fn here(context: &Context, arguments: &Retrain) -> Result<Code, CliError> {
    let component = arguments.target.component;
    let node = Node::open(context, &arguments.target.state.path)?;
    // Everything that can fail is tried before the training, which takes minutes.
    if let Some(path) = &arguments.output {
        drop(Output::create(path, true)?);
    } else {
        node.check_writable().map_err(|error| error.with_hint("start the node, or add --output FILE"))?;
        node.list(Some(component)).await?;
    }
    let present = node.active(component).await.inspect_err(|error| {
        context.note(&format!("{}; comparing only with the heuristic", error.message));
    });
    let Trained { model, result } = train(context, arguments, present.ok().as_ref())?;
    let outcome = if let Some(path) = &arguments.output {
        Output::create(path, true)?.finish(model.file().bytes())?;
        format!("written to {}", shown(path))
    } else {
        let change = if result.improved { Change::Activate(&model) } else { Change::Propose(&model) };
        node.change(change).await.map_err(|error| rescue(error, &model))?;
        describe_outcome(result.improved).to_owned()
    };
    if context.json {
        let TrainingResult { model, improved, validation } = &result;
        let promoted = *improved && arguments.output.is_none();
        output::json(&json!({"schema": "dwcp.ml-training/1", "component": component, "model": model,
            "improved": improved, "promoted": promoted, "validation": validation}))?;
    } else {
        output::result(&format!("{component}: {}: {outcome}\n", render_result(&result)))?;
    }
    Ok(Code::Ok)
}

fn train(context: &Context, arguments: &Retrain, present: Option<&AnyModel>) -> Result<Trained, CliError> {
    let failed = |error: std::io::Error| CliError::general(format!("cannot run {TRAINER_NAME}: {error}"));
    let program = locate::program(TRAINER_NAME, &std::env::current_exe().map_err(failed)?)
        .map_err(|error| error.with_hint(TRAINER_ADVICE))?;
    let scratch = tempfile::Builder::new().prefix("dwcp-train.").tempdir().map_err(failed)?;
    let budget = arguments.budget.unwrap_or(BUDGET_DEFAULT);
    context.note(&format!("training for up to {}", crate::units::seconds(budget.as_secs())));
    let training = Training {
        program: &program,
        component: arguments.target.component,
        data: &arguments.data,
        seed: arguments.seed,
        budget,
        present,
        scratch: scratch.path(),
        progress: if context.verbose { Progress::Shown } else { Progress::Hidden },
    };
    training.run().map_err(|error| CliError::general(error.to_string()))
}

/// Saves a model that the node did not accept, so that the training is not lost.
fn rescue(error: CliError, model: &AnyModel) -> CliError {
    let name = format!("{}-{}.safetensors", model.component(), model.file().id());
    match Output::create(name.as_ref(), true).and_then(|output| output.finish(model.file().bytes())) {
        Ok(()) => error.with_hint(format!("the new model is in {name}; `dwcp ml import` stores it")),
        Err(_) => error,
    }
}

pub(super) fn render_job(job: &TrainingJob) -> String {
    let state = match (&job.result, &job.error) {
        (Some(result), _) => {
            format!("{}: {}", render_result(result), describe_outcome(job.state == TrainingState::Promoted))
        }
        (None, Some(error)) => error.clone(),
        (None, None) => format!("running since {}", job.started_at),
    };
    plain(&format!("training job {} ({}): {state}", job.id, job.component)) + "\n"
}

fn render_result(result: &TrainingResult) -> String {
    let ValidationLosses { loss, candidate, heuristic, present } = &result.validation;
    let present = present.map(|present| format!(", active model {present:.4}")).unwrap_or_default();
    plain(&format!("model {} has {loss} {candidate:.4} (heuristic {heuristic:.4}{present})", result.model))
}

fn describe_outcome(is_promoted: bool) -> &'static str {
    if is_promoted { "promoted" } else { "not promoted; stored as the candidate" }
}
