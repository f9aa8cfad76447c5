//! `dwcp ml eval`: scores a model and its baselines on the user's data, in this process.
use std::collections::BTreeSet;
use std::path::Path;

use dwcp_evaluate::report::{Gain, Report, Set, Skipped};
use dwcp_evaluate::request::{EvalError, Request};
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::Component;
use dwcp_models::ModelDirectory;

use super::files;
use super::node::{Node, is_closed};
use crate::arguments::Eval;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

/// How many skipped files are listed by name, unless `--json` or `--verbose` is given.
const SKIPPED_SHOWN: usize = 5;

pub(super) async fn run(context: &Context, arguments: Eval) -> Result<Code, CliError> {
    let Eval { target, data, model, seed, bin, horizon, measure_speeds } = arguments;
    let component = target.component;
    if (bin.is_some() || horizon.is_some()) && component != Component::Predictor {
        return Err(CliError::usage("--bin and --horizon apply only to --component=predictor"));
    }
    if measure_speeds && component != Component::Compression {
        return Err(CliError::usage("--measure-speeds applies only to --component=compression"));
    }
    let model = match model {
        Some(file) => files::read(&file, Some(component))?,
        None => default_model(context, component, &target.state.path).await?,
    };
    let request = Request { data, model: model.file().clone(), seed, bin, horizon, measure_speeds };
    let report = match component {
        Component::Compression => dwcp_evaluate::selector::evaluate(&request),
        Component::Predictor => dwcp_evaluate::predictor::evaluate(&request),
        Component::Allocator => dwcp_evaluate::allocator::evaluate(&request),
    }
    .map_err(explain)?;
    if context.json {
        output::json(&report)?;
        return Ok(Code::Ok);
    }
    output::result(&render(&report))?;
    if !report.skipped.is_empty() {
        let shown = if context.verbose { usize::MAX } else { SKIPPED_SHOWN };
        context.note(&render_skipped(&report.skipped, shown));
    }
    Ok(Code::Ok)
}

/// The node's active model. An evaluation needs no node, so it falls back to the built-in model.
async fn default_model(
    context: &Context,
    component: Component,
    state_dir: &Path,
) -> Result<AnyModel, CliError> {
    let shipped = || AnyModel::shipped(component).map_err(|error| CliError::general(error.to_string()));
    let directory = ModelDirectory::new(state_dir);
    let node = if context.has_socket() || context.has_address() {
        Node::Running(Box::new(context.client()?))
    } else if is_closed(&directory) {
        return shipped();
    } else {
        Node::Stopped(directory)
    };
    node.active(component).await.or_else(|error| {
        context.note(&format!("{}; scoring the built-in model", error.message));
        shipped()
    })
}

fn explain(error: EvalError) -> CliError {
    let message = plain(&error.to_string());
    match error {
        EvalError::NoData { skipped, .. } if !skipped.is_empty() => {
            CliError::general(message).with_hint(render_skipped(&skipped, SKIPPED_SHOWN))
        }
        EvalError::Setting(_) => CliError::usage(message),
        EvalError::NoData { .. }
        | EvalError::Read { .. }
        | EvalError::TooMuchData(_)
        | EvalError::Model(_) => CliError::general(message),
    }
}

fn render_skipped(skipped: &[Skipped], shown: usize) -> String {
    let mut text = format!("skipped {}:", units::count(skipped.len() as u64, "file", "files"));
    for Skipped { name, reason } in skipped.iter().take(shown) {
        text += &format!("\n        {}: {}", plain(name), plain(reason));
    }
    if skipped.len() > shown {
        text += &format!("\n        and {} more", skipped.len() - shown);
    }
    text
}

fn render(report: &Report) -> String {
    let head = format!("{} model {}\n", report.component, report.model);
    report.sets.iter().fold(head, |text, set| {
        format!(
            "{text}\n{} ({})\n{}",
            plain(&set.name),
            units::count(set.items as u64, "item", "items"),
            render_set(set)
        )
    })
}

fn render_set(set: &Set) -> String {
    let mut names: BTreeSet<&'static str> =
        set.rows.iter().flat_map(|row| row.scores.keys().copied()).collect();
    // This is a second name of `deadlines_met`, for scripts.
    names.remove("deadlines_met_with_admission");
    let mut columns = vec![("rule", Align::Left)];
    columns.extend(names.iter().map(|name| (*name, Align::Right)));
    columns.push(("gain over the heuristic (95 % interval)", Align::Left));
    let mut table = Table::new(&columns);
    for row in &set.rows {
        let score =
            |name: &&str| row.scores.get(name).map_or_else(|| "-".to_owned(), |score| format!("{score:.3}"));
        let gain = row.gain.map(render_gain);
        table.row(
            [row.name.to_owned()]
                .into_iter()
                .chain(names.iter().map(score))
                .chain([gain.unwrap_or_default()]),
        );
    }
    table.render()
}

fn render_gain(Gain { score, mean, low, high }: Gain) -> String {
    match low.zip(high) {
        Some((low, high)) => format!("{mean:+.4} ({low:+.4} to {high:+.4}) {score}"),
        None => format!("{mean:+.4} (too little data for an interval) {score}"),
    }
}
