//! `dwcp-train`: trains one model and prints its validation result as JSON.
//!
//! `dwcp ml retrain`, the control daemon and `cargo xtask train` start this program. It is the only one that links the
//! training framework.
mod allocator;
mod predictor;
mod request;
mod selector;

use std::{fs, io::Write, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, Result};
use clap::Parser;
use dwcp_inference::model::{Component, DataSource, ModelFile};
use request::{Request, Trained};

/// Trains a DWCP model. Use `dwcp ml retrain` to train a model and install it on a node.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The component to train: compression, predictor or allocator.
    #[arg(long)]
    component: Component,
    /// A directory, archive or file with training data. May be repeated.
    #[arg(long, value_name = "PATH", required = true)]
    data: Vec<PathBuf>,
    /// The name and licence of a data set, for the model card. May be repeated.
    #[arg(long = "source", value_name = "NAME=LICENCE", value_parser = parse_source)]
    sources: Vec<DataSource>,
    /// The seed of the training run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Stop after this many seconds with the best model so far.
    #[arg(long, value_name = "SECONDS")]
    budget_seconds: Option<u64>,
    /// The model in use, to compare the new one with.
    #[arg(long, value_name = "FILE")]
    present: Option<PathBuf>,
    /// The file to write the new model to.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dwcp-train: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<()> {
    let read_model = |path: &PathBuf| -> Result<ModelFile> { Ok(ModelFile::parse(&fs::read(path)?)?) };
    let mut request = Request {
        data: arguments.data,
        sources: arguments.sources,
        seed: arguments.seed,
        budget: arguments.budget_seconds.map(Duration::from_secs),
        present: arguments.present.as_ref().map(read_model).transpose().context("cannot use --present")?,
    };
    if request.sources.is_empty() {
        request.sources.push(DataSource { name: "the operator's data".into(), licence: "not stated".into() });
    }
    // Fail before the training if the result cannot be stored.
    let cannot_write = || format!("cannot write {}", arguments.output.display());
    let directory = arguments.output.parent().filter(|parent| !parent.as_os_str().is_empty());
    let mut output =
        tempfile::NamedTempFile::new_in(directory.unwrap_or(".".as_ref())).with_context(cannot_write)?;
    let Trained { model, validation } = train(arguments.component, &request)?;
    output.write_all(model.bytes()).and_then(|()| output.as_file().sync_all()).with_context(cannot_write)?;
    output.persist(&arguments.output).with_context(cannot_write)?;
    let improved = validation.is_improvement();
    println!(
        "{}",
        serde_json::json!({ "model": model.id(), "validation": validation, "improved": improved })
    );
    Ok(())
}

fn train(component: Component, request: &Request) -> Result<Trained> {
    match component {
        Component::Compression => selector::train(request),
        Component::Predictor => predictor::train(request),
        Component::Allocator => allocator::train(request),
    }
}

fn parse_source(text: &str) -> Result<DataSource, &'static str> {
    let (name, licence) = text.rsplit_once('=').ok_or("expected NAME=LICENCE")?;
    Ok(DataSource { name: name.to_owned(), licence: licence.to_owned() })
}
