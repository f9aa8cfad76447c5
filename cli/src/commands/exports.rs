//! `dwcp exports`: lists, adds and removes the directories that peers may access.
use dwcp_api::paths;
use serde_json::{Value, json};

use super::config;
use super::export_directory::{ExportDirectory, IfMissing};
use crate::arguments::{Exports, NewExport};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, command: Option<Exports>) -> Result<Code, CliError> {
    match command {
        None | Some(Exports::List) => list(context).await,
        Some(Exports::Add(export)) => add(context, &export).await,
        Some(Exports::Remove { name }) => {
            let change = config::set_entry(context, paths::EXPORT_PATTERN, &name, None).await?;
            config::report(context, &change, &format!("There is no export {name}"))
        }
    }
}

async fn add(context: &Context, export: &NewExport) -> Result<Code, CliError> {
    let NewExport {
        name,
        path,
        access,
        peers,
        members,
        within,
        pool,
        hook,
        hook_timeout,
        append_only,
        create,
        allow_missing,
    } = export;
    let if_missing = match (create, allow_missing) {
        (true, _) => IfMissing::Create,
        (false, true) => IfMissing::Allow,
        (false, false) => {
            IfMissing::Refuse("check the path; --create creates it, and --allow-missing accepts it as it is")
        }
    };
    let directory = ExportDirectory::open(context, path, if_missing)?;
    let path = &directory.path;
    // For an absent key, the node keeps the export's value or applies its default.
    let peers = Some(peers).filter(|peers| !peers.is_empty());
    let mut entry = json!({
        "path": path, "access": access, "peers": peers, "members": members, "within": within, "hook": hook,
        "hook_timeout": hook_timeout, "append_only": append_only,
    });
    if let Some(size) = pool {
        // The doctor and the listing then show that the node writes there.
        (entry["pool"], entry["access"]) = (size.0.into(), "read-write".into());
    }
    let mut change = config::set_entry(context, paths::EXPORT_PATTERN, name, Some(&entry)).await?;
    change.changed |= directory.is_created();
    let code = config::report(context, &change, &format!("The export {name} already has these settings"))?;
    // The export may have kept options that this command has not stated.
    let stored = context.client()?.config().await.map(|document| document.config).unwrap_or_default();
    let mut exports = stored["exports"].as_array().into_iter().flatten();
    let stored = exports.find(|export| export["name"] == **name).unwrap_or(&Value::Null);
    let obstacle = directory.obstacle(context, stored["access"].as_str().unwrap_or_default());
    directory.keep(context);
    // This is no error, because a grant or a change of owner may well follow.
    if let Some(CliError { message, hint, .. }) = obstacle {
        context.note(&format!("dwcp: warning: {message}\n      {}", hint.unwrap_or_default()));
    }
    if pool.is_some() && stored["members"] == "" {
        context
            .note("only this node may store data sets in the pool; add `--members SELECTOR` to allow others");
    }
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
    output::result(&render(exports))?;
    Ok(Code::Ok)
}

/// The columns for a fleet appear only if an export uses them.
fn render(exports: &[Value]) -> String {
    let cell = |export: &Value, key: &str| match &export[key] {
        Value::String(text) if !text.is_empty() => Some(plain(text)),
        Value::Number(size) => size.as_u64().filter(|&size| size > 0).map(units::bytes),
        _ => None,
    };
    let columns = [
        ("EXPORT", "name"),
        ("ACCESS", "access"),
        ("PEERS", "peers"),
        ("MEMBERS", "members"),
        ("WITHIN", "within"),
        ("POOL", "pool"),
        ("APPEND-ONLY", "append_only"),
        ("PATH", "path"),
    ];
    let is_used = |key: &str| key == "peers" || exports.iter().any(|export| cell(export, key).is_some());
    let columns: Vec<_> = columns.into_iter().filter(|(_, key)| is_used(key)).collect();
    let mut table = Table::new(&columns.iter().map(|(title, _)| (*title, Align::Left)).collect::<Vec<_>>());
    for export in exports {
        table.row(columns.iter().map(|(_, key)| cell(export, key).unwrap_or_else(|| "-".into())));
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_members_and_pools_if_they_are_used() {
        let export = |name: &str, members: &str, pool: u64| json!({"name": name, "path": "/srv", "access": "read", "peers": "", "members": members, "within": "", "pool": pool});
        let text = render(&[export("a", "tier=core", 0), export("b", "", 1 << 30)]);
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[0], ["EXPORT", "ACCESS", "PEERS", "MEMBERS", "POOL", "PATH"]);
        assert_eq!(rows[1], ["a", "read", "-", "tier=core", "-", "/srv"]);
        assert!(rows[2].contains(&"GiB"), "{text}");
    }
}
