//! `dwcp exports`: lists, adds and removes the directories that peers may access.
use std::path::Path;

use dwcp_api::paths;
use serde_json::{Value, json};

use super::config;
use crate::arguments::{Exports, NewExport};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::view::{self, DataplaneView};

pub(super) async fn run(context: &Context, command: Option<Exports>) -> Result<Code, CliError> {
    match command {
        None => list(context).await,
        Some(Exports::Add(export)) => add(context, &export).await,
        Some(Exports::Remove { name }) => {
            config::set_entry(context, paths::EXPORT_PATTERN, &name, None).await
        }
    }
}

async fn add(context: &Context, export: &NewExport) -> Result<Code, CliError> {
    let NewExport { name, path, access, peers } = export;
    // An absent list allows every peer.
    let peers = Some(peers).filter(|peers| !peers.is_empty());
    let entry = json!({"path": path, "access": access, "peers": peers});
    let code = config::set_entry(context, paths::EXPORT_PATTERN, name, Some(entry)).await?;
    if let Some(why) = DataplaneView::open(context).compare_directory(Path::new(path)) {
        context.note(&format!("dwcp: warning: {why}\n      {}", view::FIX));
    }
    context.note("run `dwcp doctor` to check that the node can access the directory");
    Ok(code)
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let document = context.client()?.config().await?;
    let exports = &document.config["exports"];
    if context.json {
        output::json(&json!({"schema": "dwcp.exports/1", "exports": exports}))?;
        return Ok(Code::Ok);
    }
    let Some(exports) = exports.as_array().filter(|exports| !exports.is_empty()) else {
        context.note("no exports: give peers access to a directory with `dwcp exports add`");
        return Ok(Code::Ok);
    };
    let mut table = Table::new(&[
        ("EXPORT", Align::Left),
        ("ACCESS", Align::Left),
        ("PEERS", Align::Left),
        ("PATH", Align::Left),
    ]);
    let text = |value: &Value| plain(value.as_str().unwrap_or_default());
    for export in exports {
        table.row(["name", "access", "peers", "path"].map(|key| text(&export[key])));
    }
    output::result(&table.render())?;
    Ok(Code::Ok)
}
