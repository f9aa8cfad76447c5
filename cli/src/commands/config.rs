//! `dwcp config`: validates files and explains keys locally; reads and changes the effective values through the daemon.
use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use dwcp_abi::wire::limit_to_readers;
use dwcp_api::client::ClientError;
use dwcp_api::{Applied, ConfigChange, KeyChange, Problem};
use dwcp_config::Applies;
use dwcp_sys::identity::STATE_DIRECTORY;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::applied;
use crate::arguments::Config;
use crate::configuration::Node;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;

pub(super) async fn run(context: &Context, command: Config) -> Result<Code, CliError> {
    match command {
        Config::Validate { file } => {
            let state = std::env::var_os("DWCP_STATE_DIR").unwrap_or_else(|| STATE_DIRECTORY.into());
            let node = Node::find(context, Path::new(&state)).await;
            validate(context, node.load(file.as_deref()))
        }
        Config::Show { file: Some(file), origin } => {
            let loaded = Node::default().require(Some(&file))?;
            note_warnings(context, &loaded.warnings);
            let origins =
                loaded.origins.iter().map(|(key, origin)| (key.clone(), origin.to_string())).collect();
            let mut values = dwcp_config::effective(&loaded.config);
            if context.json {
                // `config` is where the daemon's response has the keys. Version 0.1.0 printed them at the top level.
                (values["config"], values["schema"]) = (values.clone(), "dwcp.config-file/1".into());
            }
            show(context, &values, origin.then_some(&origins))
        }
        Config::Show { file: None, origin } => show_daemon(context, origin).await,
        Config::Get { key } => get(context, &key).await,
        Config::Set { assignments, cluster: true, .. } => {
            let changes = assignments.into_iter().map(|(key, value)| (key, Some(value)));
            super::cluster::settings(context, changes).await
        }
        Config::Unset { keys, cluster: true, .. } => {
            super::cluster::settings(context, keys.into_iter().map(|key| (key, None))).await
        }
        Config::Set { assignments, dry_run, cluster: false } => {
            change(
                context,
                assignments.into_iter().map(|(key, value)| (key, Value::String(value))).collect(),
                dry_run,
            )
            .await
        }
        Config::Unset { keys, dry_run, cluster: false } => {
            let result =
                change(context, keys.into_iter().map(|key| (key, Value::Null)).collect(), dry_run).await;
            result.map_err(|failure| match failure.code {
                Code::Unreachable if context.is_stopped() => failure.with_hint(format!(
                    "start the node; if this key prevents it from starting, delete the key's line from {} in its state \
                     directory (by default {STATE_DIRECTORY})",
                    dwcp_config::OVERRIDES_NAME
                )),
                _ => failure,
            })
        }
        Config::Diff | Config::Reload => {
            let is_dry_run = matches!(command, Config::Diff);
            let change = context.client()?.apply(async |client| client.reload_config(is_dry_run).await).await;
            report(
                context,
                &change.map_err(as_configuration)?,
                "The node already has the values of its files",
            )
        }
        Config::Migrate { file, output } => migrate(context, &file, output.as_deref()),
        Config::Preset { name: None, .. } => presets(context),
        Config::Preset { name: Some(name), dry_run } => preset(context, &name, dry_run).await,
        Config::Explain { key } => explain(context, &key),
    }
}

async fn show_daemon(context: &Context, origin: bool) -> Result<Code, CliError> {
    let client = context.client()?;
    let document = if origin { client.config_with_origins().await? } else { client.config().await? };
    if context.json {
        output::json(&document)?;
        return Ok(Code::Ok);
    }
    for warning in &document.warnings {
        context.note(&format!("note: {}", output::plain(warning)));
    }
    for key in &document.restart_required {
        context.note(&format!("note: {} takes effect at the next restart", output::plain(key)));
    }
    show(context, &document.config, document.origins.as_ref())
}

/// Sets or removes an entry of `peers:` or `exports:`.
pub(super) async fn set_entry(
    context: &Context,
    pattern: &str,
    name: &str,
    entry: Option<&Value>,
) -> Result<Applied<ConfigChange>, CliError> {
    let change = context.client()?.apply(async |client| client.set_entry(pattern, name, entry).await).await;
    change.map_err(as_configuration)
}

/// Prints only the effective value.
async fn get(context: &Context, key: &str) -> Result<Code, CliError> {
    let name = dwcp_config::canonical(key).unwrap_or_else(|| key.to_owned());
    let document = context.client()?.config().await?;
    let Some(value) = document.config.get(&name) else { return Err(unknown_key(key)) };
    if context.json {
        output::json(value)?;
    } else {
        output::result(&format!("{}\n", output::plain(&dwcp_config::text_of(&name, value))))?;
    }
    Ok(Code::Ok)
}

async fn change(context: &Context, changes: Map<String, Value>, dry_run: bool) -> Result<Code, CliError> {
    let client = context.client()?;
    let is_set = !dry_run && changes.values().any(|value| !value.is_null());
    // If the origins are unavailable, the undo hint assumes that no key was set before.
    let before = if is_set { client.config_with_origins().await.ok() } else { None };
    let change = client.apply(async |client| client.set_config(&changes, dry_run).await).await;
    let change = change.map_err(as_configuration)?;
    let code = report(context, &change, "The effective values are the same as before")?;
    if is_set && change.changed {
        let origins = before.and_then(|document| document.origins).unwrap_or_default();
        let undo_commands = undo_commands(&changes, &change.document, &origins);
        // The other changes may come from the files, in which case there is nothing to undo.
        if !undo_commands.is_empty() {
            context.note(&format!("to undo: {}", output::plain(&undo_commands)));
        }
    }
    Ok(code)
}

/// The commands that revert a change. `unset` restores the value in the files, so an earlier override needs `set`.
fn undo_commands(
    requested: &Map<String, Value>,
    change: &ConfigChange,
    origins: &BTreeMap<String, String>,
) -> String {
    let (mut set, mut unset) = (Vec::new(), Vec::new());
    for key in requested.keys() {
        let name = dwcp_config::canonical(key).unwrap_or_else(|| key.clone());
        // The origin of an override is the bare path of the overrides file. Other origins end with a line number.
        let is_set = |origin: &String| Path::new(origin).ends_with(dwcp_config::OVERRIDES_NAME);
        let had_value = origins.get(&name).is_some_and(is_set);
        let changed = change.changes.iter().find(|change| change.key == name);
        match changed {
            // The node does not show a secret, so the operator has to supply the earlier one.
            Some(KeyChange { from, .. }) if had_value && from == dwcp_config::MASK => {
                set.push(format!("{name}=EARLIER-URL"));
            }
            Some(KeyChange { from, .. }) if had_value => set.push(output::quoted(&format!("{name}={from}"))),
            None if had_value => {}
            _ => unset.push(key.clone()),
        }
    }
    let commands = [("set", set), ("unset", unset)].into_iter().filter(|(_, keys)| !keys.is_empty());
    let commands = commands.map(|(command, keys)| format!("dwcp config {command} {}", keys.join(" ")));
    commands.collect::<Vec<_>>().join("; ")
}

/// Prints the warnings and the changes. `state` is the reason if there is no change.
pub(super) fn report(
    context: &Context,
    change: &Applied<ConfigChange>,
    state: &str,
) -> Result<Code, CliError> {
    if !context.json {
        for warning in &change.document.warnings {
            context.note(&format!("note: {}", output::plain(warning)));
        }
    }
    applied::report(context, change, state, |change| print_changes(context, change))?;
    Ok(Code::Ok)
}

/// Prints the changes and the restarts that they need.
fn print_changes(context: &Context, change: &ConfigChange) -> Result<(), CliError> {
    let mut text = String::new();
    let mut waited_for = BTreeMap::new();
    for KeyChange { key, from, to } in &change.changes {
        text.push_str(&output::plain(&match (dwcp_config::entry_of(key), from.as_str(), to.as_str()) {
            (Some(_), "absent", "listed") => format!("{key}: added"),
            (Some(_), "listed", "absent") => format!("{key}: removed"),
            (_, from, to) => {
                let [from, to] = [from, to].map(|value| if value.is_empty() { "(none)" } else { value });
                format!("{key}: {from} -> {to}")
            }
        }));
        if !change.applied.contains(key) {
            let (daemon, unit) = daemon_to_restart(key);
            text.push_str(&format!("   (needs a restart of {daemon})"));
            waited_for.insert(daemon, unit);
        }
        text.push('\n');
    }
    output::result(&text)?;
    for (daemon, unit) in waited_for.into_iter().filter(|_| !change.dry_run) {
        context.note(&format!("to restart {daemon}: systemctl restart {unit}; or restart `dwcp server`"));
    }
    Ok(())
}

/// The daemon that reads a key at startup, and its unit. Restarting the other daemon too would needlessly close tunnels
/// and lanes.
fn daemon_to_restart(key: &str) -> (&'static str, &'static str) {
    let key = dwcp_config::KEYS.iter().find(|known| known.name == key);
    match key.map(|key| key.applies) {
        Some(Applies::Restart) => ("control", "dwcp-manager"),
        Some(Applies::DataplaneRestart) => ("the dataplane", "dwcp-dataplane"),
        // The daemon has a different version.
        Some(Applies::Reload) | None => ("the node", "dwcp"),
    }
}

/// Gives invalid keys and values the exit code of an invalid configuration.
pub(super) fn as_configuration(error: ClientError) -> CliError {
    let ClientError::Refused(problem) = &error else { return error.into() };
    if problem.kind != Problem::CONFIGURATION {
        return error.into();
    }
    let errors: Vec<String> = problem.errors.iter().map(|text| output::plain(text)).collect();
    CliError::new(Code::Configuration, errors.join("\n")).with_kind(problem).with_hint("nothing was changed")
}

async fn preset(context: &Context, name: &str, dry_run: bool) -> Result<Code, CliError> {
    let Some(preset) = dwcp_config::PRESETS.iter().find(|preset| preset.name == name) else {
        return Err(CliError::usage(format!("unknown preset '{name}'")));
    };
    let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), Value::from(*value));
    change(context, preset.keys.iter().map(pair).collect(), dry_run).await
}

fn presets(context: &Context) -> Result<Code, CliError> {
    if context.json {
        let one = |preset: &dwcp_config::Preset| {
            let keys: Map<String, Value> =
                preset.keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).into())).collect();
            serde_json::json!({"name": preset.name, "purpose": preset.purpose, "keys": keys})
        };
        let presets: Vec<Value> = dwcp_config::PRESETS.iter().map(one).collect();
        output::json(&serde_json::json!({"schema": "dwcp.config-presets/1", "presets": presets}))?;
        return Ok(Code::Ok);
    }
    let mut text = String::new();
    for preset in dwcp_config::PRESETS {
        text.push_str(&format!("{}: {}\n", preset.name, preset.purpose));
        preset.keys.iter().for_each(|(key, value)| text.push_str(&format!("  {key}: {value}\n")));
    }
    output::result(&text)?;
    Ok(Code::Ok)
}

/// Only the converted text goes to standard output. Dropped keys are notes, not errors.
fn migrate(context: &Context, file: &Path, output: Option<&Path>) -> Result<Code, CliError> {
    let migrated = dwcp_config::migrate(file).map_err(|findings| {
        CliError::new(Code::Configuration, format!("cannot migrate the configuration\n{findings}"))
    })?;
    note_warnings(context, &migrated.renamed);
    for finding in &migrated.dropped {
        context.note(&format!("left out: {}", output::plain(&finding.to_string())));
    }
    if let Some(place) = output {
        write_with_backup(place, &migrated.text, file)
            .map_err(|error| CliError::general(format!("{}: {error}", place.display())))?;
    }
    if context.json {
        let texts = |findings: &[dwcp_config::Diagnostic]| findings.iter().map(finding_text).collect();
        let (renamed, dropped) = (texts(&migrated.renamed), texts(&migrated.dropped));
        let (schema, file) = ("dwcp.config-migration/1", output.map(|place| place.display().to_string()));
        output::json(&Migration { schema, file, text: migrated.text, renamed, dropped })?;
        return Ok(Code::Ok);
    }
    let Some(place) = output else {
        output::result(&migrated.text)?;
        return Ok(Code::Ok);
    };
    context.note(&format!("{} written; check it with `dwcp config validate`", place.display()));
    Ok(Code::Ok)
}

/// Writes a file, after copying any existing one to `.old`. A configuration may hold secrets, so the file becomes no more
/// readable than `source`.
fn write_with_backup(place: &Path, text: &str, source: &Path) -> std::io::Result<()> {
    let source = source.metadata()?;
    let exists = place.exists();
    if exists {
        let mut kept = place.as_os_str().to_owned();
        kept.push(".old");
        std::fs::copy(place, kept)?;
    }
    let mut file =
        File::options().write(true).create(true).truncate(false).mode(source.mode() & 0o666).open(place)?;
    let found = file.metadata()?;
    // The service reads its configuration through its group. Another group gets no more than all other users.
    let has_group = found.gid() == source.gid() || !exists && fchown(&file, None, Some(source.gid())).is_ok();
    let readers = if has_group { source.mode() } else { (source.mode() & 0o004) * 0o11 };
    let mode = limit_to_readers(found.mode(), readers);
    if found.is_file() {
        if mode != found.mode() {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.set_len(0)?;
    }
    file.write_all(text.as_bytes())
}

fn explain(context: &Context, key: &str) -> Result<Code, CliError> {
    let explained = dwcp_config::explain(key).ok_or_else(|| unknown_key(key))?;
    if context.json {
        let dwcp_config::Explained { key, meaning, kind, default, changes } = explained;
        output::json(&serde_json::json!({"schema": "dwcp.config-key/1", "key": key, "meaning": meaning,
            "type": kind, "default": default, "changes": changes}))?;
    } else {
        output::result(&explained.to_string())?;
    }
    Ok(Code::Ok)
}

fn unknown_key(key: &str) -> CliError {
    let near = dwcp_config::similar_keys("", key);
    let hint = if let Some(instead) = dwcp_config::instead(key) {
        format!("it is accepted in files but has no effect: {instead}")
    } else if !near.is_empty() && near != [key] {
        format!("did you mean '{}'?", near.join("' or '"))
    } else {
        "`dwcp config show` lists all keys; see also `dwcp peers` and `dwcp exports`".to_owned()
    };
    CliError::new(Code::Configuration, format!("unknown key '{}'", output::plain(key))).with_hint(hint)
}

/// Output of `config migrate --json`.
#[derive(Serialize)]
struct Migration {
    schema: &'static str,
    /// The file that the converted text was written to.
    file: Option<String>,
    text: String,
    renamed: Vec<FindingText>,
    dropped: Vec<FindingText>,
}

/// Output of `config validate --json`.
#[derive(Serialize)]
struct Validation {
    schema: &'static str,
    valid: bool,
    files: Vec<String>,
    findings: Vec<FindingText>,
    /// Settings that are accepted but have no effect or use a non-canonical name.
    warnings: Vec<FindingText>,
}

#[derive(Serialize)]
struct FindingText {
    file: String,
    line: Option<u64>,
    column: Option<u64>,
    key: String,
    message: String,
}

/// Prints the result of loading a configuration. Warnings do not change the exit code.
pub(super) fn validate(
    context: &Context,
    result: Result<dwcp_config::Loaded, dwcp_config::Diagnostics>,
) -> Result<Code, CliError> {
    let result = result.and_then(|loaded| super::schedules::check_options(&loaded.config).map(|()| loaded));
    let code = if result.is_ok() { Code::Ok } else { Code::Configuration };
    if context.json {
        output::json(&validation(&result))?;
        return Ok(code);
    }
    if let Ok(loaded) = &result {
        note_warnings(context, &loaded.warnings);
    }
    match result {
        Ok(loaded) if loaded.files.is_empty() => {
            output::result("no configuration file: defaults are used\n")?
        }
        Ok(loaded) => {
            let mut text = String::new();
            for file in &loaded.files {
                text.push_str(&format!("{}: valid\n", file.display()));
            }
            output::result(&text)?;
        }
        Err(findings) => output::result(&format!("{findings}\n"))?,
    }
    Ok(code)
}

fn validation(result: &Result<dwcp_config::Loaded, dwcp_config::Diagnostics>) -> Validation {
    let (files, findings) = match result {
        Ok(loaded) => (loaded.files.iter().map(|file| file.display().to_string()).collect(), Vec::new()),
        Err(findings) => (Vec::new(), findings.0.iter().map(finding_text).collect()),
    };
    let warnings = result.iter().flat_map(|loaded| &loaded.warnings).map(finding_text).collect();
    Validation { schema: "dwcp.config-validation/1", valid: result.is_ok(), files, findings, warnings }
}

fn note_warnings(context: &Context, warnings: &[dwcp_config::Diagnostic]) {
    for warning in warnings {
        context.note(&format!("note: {}", output::plain(&warning.to_string())));
    }
}

fn finding_text(finding: &dwcp_config::Diagnostic) -> FindingText {
    FindingText {
        file: finding.file.clone(),
        line: finding.at.map(|at| at.line as u64),
        column: finding.at.map(|at| at.column as u64),
        key: finding.key.clone(),
        message: finding.message.clone(),
    }
}

fn show(
    context: &Context,
    values: &Value,
    origins: Option<&BTreeMap<String, String>>,
) -> Result<Code, CliError> {
    if context.json {
        output::json(values)?;
        return Ok(Code::Ok);
    }
    let Value::Object(members) = values else {
        return Err(CliError::general("the daemon's configuration is not a JSON object"));
    };
    let mut text = String::new();
    for (key, value) in members.iter().flat_map(|(key, value)| lines(key, value)) {
        let value = output::plain(&dwcp_config::text_of(&key, value));
        let list = key.split('.').next().unwrap_or_default();
        let origin = origins.map(|origins| origins.get(&key).or_else(|| origins.get(list)));
        match origin.map(|origin| origin.map_or("default", String::as_str)) {
            Some(origin) => text.push_str(&format!("{key}: {value}   ({})\n", output::plain(origin))),
            None => text.push_str(&format!("{key}: {value}\n")),
        }
    }
    output::result(&text)?;
    Ok(Code::Ok)
}

/// The lines for one key. List entries get a line each, because their origins may differ.
fn lines<'a>(key: &str, value: &'a Value) -> Vec<(String, &'a Value)> {
    let named = |entry: &'a Value| Some((format!("{key}.{}", entry.get("name")?.as_str()?), entry));
    let entries: Vec<_> = value.as_array().into_iter().flatten().filter_map(named).collect();
    if entries.is_empty() { vec![(key.to_owned(), value)] } else { entries }
}
