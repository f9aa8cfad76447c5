//! `dwcp ml status`, `list` and `verify`.
use std::path::Path;

use dwcp_api::{LearnedComponent, ModelInfo, ModelList};
use dwcp_inference::model::Component;
use dwcp_models::{Role, Stored};
use serde_json::json;

use super::node::Node;
use super::{files, retrain};
use crate::arguments::AnyComponent;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

const VERDICT_SCHEMA: &str = "dwcp.ml-verify/1";

pub(super) async fn status(context: &Context, only: Option<Component>) -> Result<Code, CliError> {
    let list = Node::Running(Box::new(context.client()?)).list(only).await?;
    if context.json { output::json(&list) } else { output::result(&render_status(&list)) }?;
    Ok(Code::Ok)
}

fn render_status(list: &ModelList) -> String {
    let mut table = Table::new(&[
        ("COMPONENT", Align::Left),
        ("MODE", Align::Left),
        ("DECIDES", Align::Left),
        ("MODEL", Align::Left),
        ("SCORED", Align::Right),
        ("GAIN", Align::Right),
        ("FALLBACKS", Align::Right),
        ("REASON", Align::Left),
    ])
    .dropping(&["SCORED", "FALLBACKS", "MODEL", "MODE", "GAIN"]);
    for described in &list.components {
        let LearnedComponent { component, mode, source, reason, scored, gain, fallbacks, models, .. } =
            described;
        table.row([
            plain(component),
            plain(mode),
            plain(source),
            models.first().map_or_else(String::new, shown_id),
            scored.to_string(),
            gain.map_or_else(|| "-".to_owned(), |gain| format!("{:+.1} %", 100.0 * gain)),
            fallbacks.values().copied().fold(0, u64::saturating_add).to_string(),
            plain(reason),
        ]);
    }
    let jobs = list.components.iter().filter_map(|described| described.training.as_ref());
    jobs.fold(table.render(), |text, job| text + &retrain::render_job(job))
}

pub(super) async fn list(context: &Context, target: &AnyComponent) -> Result<Code, CliError> {
    let list = Node::open(context, &target.state.path)?.list(target.component).await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    output::result(&render_models(&list))?;
    for (component, model) in each_model(&list).filter(|_| context.verbose) {
        output::result(&format!("\n{}", render_card(component, model)))?;
    }
    Ok(Code::Ok)
}

pub(super) fn render_models(list: &ModelList) -> String {
    let mut table = Table::new(&[
        ("COMPONENT", Align::Left),
        ("ROLE", Align::Left),
        ("MODEL", Align::Left),
        ("SIZE", Align::Right),
        ("SEED", Align::Right),
        ("FILE", Align::Left),
    ])
    .dropping(&["SEED", "SIZE", "FILE"]);
    let unknown = || "-".to_owned();
    for (component, model) in each_model(list) {
        table.row([
            plain(component),
            plain(&model.role),
            shown_id(model),
            model.bytes.map_or_else(unknown, units::bytes),
            model.seed.map_or_else(unknown, |seed| seed.to_string()),
            shown_path(model),
        ]);
    }
    table.render()
}

fn render_card(component: &str, model: &ModelInfo) -> String {
    let mut lines = vec![format!("{component} model {}", shown_id(model))];
    lines.extend(model.error.iter().map(|error| format!("  error   {error}")));
    lines.extend(model.seed.iter().map(|seed| format!("  seed    {seed}")));
    lines.extend(model.parent.iter().map(|parent| format!("  parent  {parent}")));
    lines.extend(model.data.iter().map(|source| format!("  data    {source}")));
    lines.extend(model.scores.iter().map(|(name, score)| format!("  score   {name} {score:.4}")));
    lines.iter().map(|line| plain(line) + "\n").collect()
}

pub(super) fn verify_file(context: &Context, file: &Path, only: Option<Component>) -> Result<Code, CliError> {
    let model = files::read(file, only)?;
    let component = model.component().name();
    let info = Stored { role: Role::Candidate, path: Some(file.to_owned()), model: Ok(model) }.info();
    if context.json {
        print_verdict(true, std::iter::once((component, &info)))?;
    } else {
        output::result(&format!("{}: valid\n{}", shown_path(&info), render_card(component, &info)))?;
    }
    Ok(Code::Ok)
}

pub(super) async fn verify_node(context: &Context, target: &AnyComponent) -> Result<Code, CliError> {
    let list = Node::open(context, &target.state.path)?.list(target.component).await?;
    let is_valid = each_model(&list).all(|(_, model)| model.error.is_none());
    if context.json {
        print_verdict(is_valid, each_model(&list))?;
    }
    for (component, model) in each_model(&list).filter(|_| !context.json) {
        let verdict = model.error.clone().unwrap_or_else(|| format!("valid, model {}", shown_id(model)));
        let line = format!("{component}, {} ({}): {verdict}", model.role, shown_path(model));
        output::result(&(plain(&line) + "\n"))?;
    }
    if is_valid {
        return Ok(Code::Ok);
    }
    context.note("`dwcp ml rollback` replaces an unusable active model, and `dwcp ml import` a candidate");
    Ok(Code::General)
}

fn print_verdict<'a>(
    is_valid: bool,
    models: impl Iterator<Item = (&'a str, &'a ModelInfo)>,
) -> Result<(), CliError> {
    let models: Vec<_> =
        models.map(|(component, model)| json!({"component": component, "model": model})).collect();
    output::json(&json!({"schema": VERDICT_SCHEMA, "valid": is_valid, "models": models}))
}

fn each_model(list: &ModelList) -> impl Iterator<Item = (&str, &ModelInfo)> {
    (list.components.iter()).flat_map(|part| part.models.iter().map(|model| (part.component.as_str(), model)))
}

fn shown_id(model: &ModelInfo) -> String {
    plain(model.id.as_deref().unwrap_or("unusable"))
}

fn shown_path(model: &ModelInfo) -> String {
    plain(model.path.as_deref().unwrap_or("built in"))
}
