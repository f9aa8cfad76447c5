//! `dwcp exports`: the directories that peers may use; adds and removes them.
use std::path::Path;

use dwcp_api::paths;
use serde_json::{Value, json};

use super::config;
use crate::arguments::{Exports, NewExport};
use crate::context::Context;
use crate::exit::{Code, Failure};
use crate::output::{self, plain};
use crate::table::{Side, Table};
use crate::view::{self, DataplaneView};

pub(super) async fn run(context: &Context, command: Option<Exports>) -> Result<Code, Failure> {
    match command {
        None => list(context).await,
        Some(Exports::Add(export)) => add(context, &export).await,
        Some(Exports::Remove { name }) => {
            config::set_entry(context, paths::EXPORT_PATTERN, &name, None).await
        }
    }
}

async fn add(context: &Context, export: &NewExport) -> Result<Code, Failure> {
    let NewExport { name, path, access, peers } = export;
    // Without any, every peer may.
    let peers = Some(peers).filter(|peers| !peers.is_empty());
    let entry = json!({"path": path, "access": access, "peers": peers});
    let code = config::set_entry(context, paths::EXPORT_PATTERN, name, Some(entry)).await?;
    if let Some(why) = DataplaneView::open(context).compare_directory(Path::new(path)) {
        context.note(&format!("dwcp: warning: {why}\n      {}", view::FIX));
    }
    context.note("`dwcp doctor` says whether the node may use the directory");
    Ok(code)
}

async fn list(context: &Context) -> Result<Code, Failure> {
    let document = context.client()?.config().await?;
    let exports = &document.config["exports"];
    if context.json {
        output::json(&json!({"schema": "dwcp.exports/1", "exports": exports}))?;
        return Ok(Code::Ok);
    }
    let Some(exports) = exports.as_array().filter(|exports| !exports.is_empty()) else {
        context.note("peers may use nothing here: `dwcp exports add` lets them use a directory");
        return Ok(Code::Ok);
    };
    let mut table = Table::new(&[
        ("EXPORT", Side::Left),
        ("ACCESS", Side::Left),
        ("PEERS", Side::Left),
        ("PATH", Side::Left),
    ]);
    let text = |value: &Value| plain(value.as_str().unwrap_or_default());
    for export in exports {
        table.row(["name", "access", "peers", "path"].map(|key| text(&export[key])));
    }
    output::result(&table.render())?;
    Ok(Code::Ok)
}
