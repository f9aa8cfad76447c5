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
use crate::units;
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
    let NewExport { name, path, access, peers, members, within, pool, hook, hook_timeout } = export;
    let path = &if context.has_address() { path.clone() } else { absolute(path)? };
    // The node applies its default to an absent list.
    let peers = Some(peers).filter(|peers| !peers.is_empty());
    let mut entry = json!({"path": path, "access": access, "peers": peers});
    for (key, selector) in [("members", members), ("within", within)] {
        if let Some(selector) = selector {
            entry[key] = selector.to_string().into();
        }
    }
    for (key, value) in [("hook", hook), ("hook_timeout", hook_timeout)] {
        if let Some(value) = value {
            entry[key] = value.as_str().into();
        }
    }
    if let Some(size) = pool {
        // The doctor and the listing then show that the node writes there.
        (entry["pool"], entry["access"]) = (size.0.into(), "read-write".into());
    }
    let code = config::set_entry(context, paths::EXPORT_PATTERN, name, Some(entry)).await?;
    if let Some(why) = DataplaneView::open(context).compare_directory(Path::new(path)) {
        context.note(&format!("dwcp: warning: {why}\n      {}", view::FIX));
    }
    if pool.is_some() && members.is_none() {
        context
            .note("only this node may store data sets in the pool; add `--members SELECTOR` to allow others");
    }
    context.note("run `dwcp doctor` to check that the node can access the directory");
    Ok(code)
}

/// Resolves a relative path against the current directory, which the daemon does not know.
fn absolute(path: &str) -> Result<String, CliError> {
    // The daemon refuses a `~` that the shell has not expanded.
    if path.is_empty() || path.starts_with(['/', '~']) {
        return Ok(path.to_owned());
    }
    let resolved = std::fs::canonicalize(path).or_else(|_| std::path::absolute(path));
    let resolved = resolved.map_err(|error| CliError::usage(format!("{}: {error}", plain(path))))?;
    let text = resolved.into_os_string().into_string();
    text.map_err(|path| {
        CliError::usage(format!("{}: the path of an export must be UTF-8", plain(&path.to_string_lossy())))
    })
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
    fn a_relative_path_starts_at_the_current_directory() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(Path::new(&absolute("./not-there").unwrap()), here.join("not-there"));
        assert_eq!(Path::new(&absolute("..").unwrap()), here.parent().unwrap());
        assert_eq!(absolute("/srv/../in").unwrap(), "/srv/../in");
    }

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
