//! `dwcp ml`: inspects, evaluates, trains and replaces the models of the learned components.
mod eval;
mod files;
mod inspect;
mod node;
mod retrain;

use dwcp_api::ModelList;

use crate::arguments::Ml;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use node::{Change, Node};

pub(super) async fn run(context: &Context, command: Ml) -> Result<Code, CliError> {
    match command {
        Ml::Status(target) => inspect::status(context, target.component).await,
        Ml::List(target) => inspect::list(context, &target).await,
        Ml::Verify { file: Some(file), target } => inspect::verify_file(context, &file, target.component),
        Ml::Verify { file: None, target } => inspect::verify_node(context, &target).await,
        Ml::Eval(arguments) => eval::run(context, arguments).await,
        Ml::Retrain(arguments) => retrain::run(context, &arguments).await,
        Ml::Export(arguments) => files::export(context, arguments).await,
        Ml::Promote(target) => {
            let node = Node::open(context, &target.state.path)?;
            print_change(context, &node.change(Change::Promote(target.component)).await?)
        }
        Ml::Rollback(target) => {
            let node = Node::open(context, &target.state.path)?;
            print_change(context, &node.change(Change::RollBack(target.component)).await?)
        }
        Ml::Import { file, promote, target } => {
            let model = files::read(&file, target.component)?;
            let change = if promote { Change::Activate(&model) } else { Change::Propose(&model) };
            let list = Node::open(context, &target.state.path)?.change(change).await?;
            print_change(context, &list)?;
            if !promote {
                context.note(&format!("`dwcp ml promote --component={}` activates it", model.component()));
            }
            Ok(Code::Ok)
        }
    }
}

fn print_change(context: &Context, list: &ModelList) -> Result<Code, CliError> {
    if context.json {
        output::json(list)?;
    } else {
        output::result(&inspect::render_models(list))?;
    }
    Ok(Code::Ok)
}
