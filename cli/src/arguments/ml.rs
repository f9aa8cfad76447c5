//! Arguments of `ml`.
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use dwcp_inference::model::Component;

use super::StateDirectory;
use crate::units::parse_duration;

/// Subcommands of `ml`.
#[derive(Debug, Subcommand)]
pub(crate) enum Ml {
    /// Show whether the model or the heuristic decides, and why
    Status(AnyComponent),
    /// List the active, candidate and previous models
    List(AnyComponent),
    /// Check a model file, or the node's models; exits 1 if one is unusable
    Verify {
        /// Model file, or - for standard input [default: the node's models]
        file: Option<PathBuf>,
        #[command(flatten)]
        target: AnyComponent,
    },
    /// Score a model and its baselines on your own traces or files; needs no daemon
    Eval(Eval),
    /// Train a model, and activate it if it beats the active model and the heuristic
    Retrain(Retrain),
    /// Activate the candidate model
    Promote(OneComponent),
    /// Activate the previous model, or else the built-in one
    Rollback(OneComponent),
    /// Write the active model to a file, or the node's bandwidth traces to a directory
    Export(Export),
    /// Check a model file and store it as the candidate
    Import {
        /// Model file, or - for standard input
        file: PathBuf,
        /// Activate the model at once
        #[arg(long)]
        promote: bool,
        #[command(flatten)]
        target: AnyComponent,
    },
}

/// The node, and optionally one of its components.
#[derive(Debug, Args)]
pub(crate) struct AnyComponent {
    /// Only this component: compression, predictor or allocator
    #[arg(long)]
    pub(crate) component: Option<Component>,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
}

/// One of the node's components.
#[derive(Debug, Args)]
pub(crate) struct OneComponent {
    /// compression, predictor or allocator
    #[arg(long)]
    pub(crate) component: Component,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
}

/// Arguments of `ml eval`.
#[derive(Debug, Args)]
pub(crate) struct Eval {
    #[command(flatten)]
    pub(crate) target: OneComponent,
    /// Directory, .tar.gz archive or file: any files for compression, and bandwidth traces otherwise
    #[arg(long, value_name = "PATH")]
    pub(crate) data: PathBuf,
    /// Model file to score [default: the local node's active model, or else the built-in one]
    #[arg(long, value_name = "FILE")]
    pub(crate) model: Option<PathBuf>,
    /// Seed for sampling, scenarios and confidence intervals
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Predictor: length of a bin, such as 30s [default: suits each trace]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) bin: Option<Duration>,
    /// Predictor: horizon of a forecast, such as 5m [default: suits the bin]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) horizon: Option<Duration>,
    /// Compression: time the codecs on this host instead of using a fixed table, so results vary between runs
    #[arg(long)]
    pub(crate) measure_speeds: bool,
}

/// Arguments of `ml retrain`.
#[derive(Debug, Args)]
pub(crate) struct Retrain {
    #[command(flatten)]
    pub(crate) target: OneComponent,
    /// Train in this process on this directory, archive or file; may be repeated [default: the node trains on its own
    /// records]
    #[arg(long, value_name = "PATH")]
    pub(crate) data: Vec<PathBuf>,
    /// Write the model to this file instead of giving it to the node
    #[arg(short, long, value_name = "FILE", requires = "data")]
    pub(crate) output: Option<PathBuf>,
    /// Seed of the training run
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Stop with the best model so far after this time, at most 24h [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_budget)]
    pub(crate) budget: Option<Duration>,
    /// Wait for the node's training job to end; with --data the command always waits
    #[arg(long)]
    pub(crate) wait: bool,
}

/// Arguments of `ml export`.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// File to write, or - for standard output [default: COMPONENT.safetensors]
    #[arg(conflicts_with = "output")]
    pub(crate) file: Option<PathBuf>,
    /// Same as FILE
    #[arg(short, long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
    /// Write the measured capacity of each path to this directory, as lines of "seconds Mbit/s"
    #[arg(long, value_name = "DIR", conflicts_with_all = ["file", "output"])]
    pub(crate) traces: Option<PathBuf>,
    /// Replace existing files
    #[arg(long)]
    pub(crate) force: bool,
    /// compression, predictor or allocator
    #[arg(long, required_unless_present = "traces")]
    pub(crate) component: Option<Component>,
    #[command(flatten)]
    pub(crate) state: StateDirectory,
}

fn parse_budget(text: &str) -> Result<Duration, String> {
    let budget = parse_duration(text)?;
    let is_valid = (Duration::from_secs(1)..=dwcp_models::BUDGET_MAX).contains(&budget);
    is_valid.then_some(budget).ok_or_else(|| "must be from 1s to 24h".to_owned())
}
