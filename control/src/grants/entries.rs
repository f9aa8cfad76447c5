//! Completes the entries of a request, so that the keys that it omits widen nothing. It changes nothing itself.
use axum::http::StatusCode;
use dwcp_api::Problem;
use dwcp_config::{Changes, ExportPeers, entry_of};
use serde_json::Value;

use super::configuration::{Configuration, Keys, parse_keys, peer_list};
use super::report;
use crate::http::ApiError;
use crate::mesh::Basis;

/// A request, ready to be stored.
#[derive(Default)]
pub(super) struct Completed<'a> {
    pub(super) changes: Changes,
    /// The peers that the request sets, each with the keys that it states.
    pub(super) peers: Vec<(&'a str, Keys)>,
    /// The same for the exports.
    pub(super) exports: Vec<(&'a str, Keys)>,
    /// What the result grants without the request stating it.
    pub(super) notes: Vec<String>,
}

pub(super) fn complete<'a>(
    current: &Configuration,
    requested: &'a Changes,
) -> Result<Completed<'a>, ApiError> {
    let mut completed = Completed { changes: requested.clone(), ..Completed::default() };
    let removed_peers = super::removed(requested, "peers");
    for (key, text) in requested {
        let Some((list, name)) = entry_of(key) else { continue };
        if let Some(file) = current.file_of(list, name) {
            let detail = format!("{key} is defined in {file}: change it there, then `dwcp config reload`");
            return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Configured", detail));
        }
        // A schedule grants nothing, and each request states all its keys.
        if list == "schedules" {
            continue;
        }
        // The loader explains what is wrong with a text that is no entry.
        let Some(request) = text.as_deref().and_then(parse_keys) else { continue };
        let entry = if list == "peers" {
            completed.peers.push((name, request.clone()));
            peer_entry(current, name, request)
        } else {
            let entry = export_entry(current, name, &request, &removed_peers);
            completed.notes.extend(describe_unstated(current, name, &request, &entry));
            completed.exports.push((name, request));
            entry
        };
        completed.changes.insert(key.clone(), Some(Value::from(entry).to_string()));
    }
    // A removed peer leaves its exports, because the next peer with its name would inherit them.
    for export in &current.config.exports {
        let key = format!("exports.{}", export.name);
        if let Some(others) = Configuration::peers_without(export, &removed_peers)
            && !requested.contains_key(&key)
        {
            let entry = current.entry_with("exports", &export.name, "peers", peer_list(&others));
            completed.changes.insert(key, Some(entry.map_err(ApiError::unprocessable)?));
        }
    }
    Ok(completed)
}

/// A peer keeps `named_only` unless the request states that key. Otherwise a new address or fingerprint would open every
/// export for all peers to it.
fn peer_entry(current: &Configuration, name: &str, mut entry: Keys) -> Keys {
    entry.remove(REPLACE_IDENTITY);
    if current.config.peers.iter().any(|peer| peer.name == name && peer.named_only) {
        entry.entry("named_only").or_insert(true.into());
    }
    // The default is not stored.
    entry.retain(|key, value| key != "named_only" || *value != false);
    entry
}

/// An existing export keeps each key that the request omits. A new one is for the present peers, and not for later ones.
fn export_entry(current: &Configuration, name: &str, request: &Keys, removed_peers: &[&str]) -> Keys {
    let mut entry = current.stored_keys("exports", name).unwrap_or_default();
    let is_pool = request.get("pool").is_some_and(|size| !["", "0"].contains(&text(size).as_str()));
    // The loader's default for `peers` depends on other keys, so the list is always stored.
    let names: Option<Vec<&str>> = match current.export(name).map(|export| &export.peers) {
        _ if is_pool => Some(Vec::new()),
        Some(ExportPeers::All) => None,
        Some(ExportPeers::Only(names)) => Some(names.iter().map(String::as_str).collect()),
        None if request.contains_key("members") => Some(Vec::new()),
        None => {
            let present = current.config.peers.iter().filter(|peer| !peer.named_only);
            Some(present.map(|peer| peer.name.as_str()).collect())
        }
    };
    let peers = names.map_or_else(
        || "all".into(),
        |mut names| {
            names.retain(|name| !removed_peers.contains(name));
            peer_list(&names)
        },
    );
    entry.insert("peers".to_owned(), peers);
    if request.get("hook").is_some_and(is_empty) {
        entry.remove("hook_timeout");
    }
    // No other access mode can be append-only.
    if request.get("append_only").is_some_and(|hold| !is_empty(hold)) {
        entry.insert("access".to_owned(), "read-write".into());
    }
    entry.extend(request.clone());
    // An empty value clears a key, and an absent key means the same.
    entry.retain(|key, value| !(CLEARABLE.contains(&key.as_str()) && is_empty(value)));
    entry
}

/// Tells the operator the parts of an export's entry that the request has not stated.
fn describe_unstated(current: &Configuration, name: &str, request: &Keys, entry: &Keys) -> Option<String> {
    let unstated = entry.iter().filter(|(key, _)| !request.contains_key(*key));
    let unstated = unstated.map(|(key, value)| (key, text(value))).filter(|(_, text)| !text.is_empty());
    if current.export(name).is_some() {
        let kept: Vec<String> = unstated.map(|(key, text)| format!("{key}: {text}")).collect();
        return (!kept.is_empty()).then(|| format!("the export `{name}` keeps {}", kept.join("; ")));
    }
    if ["peers", "members", "pool"].iter().any(|key| request.contains_key(*key)) {
        return None;
    }
    Some(match entry.get("peers").map(text).filter(|peers| !peers.is_empty()) {
        Some(peers) => format!("the export `{name}` is for the present peers, and for no later one: {peers}"),
        None => format!("no node may use the export `{name}` yet; add it again with --peer or --members"),
    })
}

/// Refuses to hand the rights of one node to another that gets its name. Returns a note if the peer gains a right that
/// the request does not show.
pub(super) fn check_peer(
    before: &Configuration,
    after: &Configuration,
    name: &str,
    request: &Keys,
) -> Result<Option<String>, String> {
    let Some(fingerprint) = after.fingerprint_of(name) else { return Ok(None) };
    let previous = before.fingerprint_of(name);
    if previous.is_none() && name == "all" {
        return Err(
            "a peer cannot be called `all`, because that word selects every peer or member".to_owned()
        );
    }
    let earlier: Vec<String> = before.mesh.rights(&fingerprint).iter().map(report::describe).collect();
    let mut gained = after.mesh.rights(&fingerprint);
    gained.retain(|right| !earlier.contains(&report::describe(right)));
    let list = gained.iter().map(report::describe).collect::<Vec<_>>().join(", ");
    let is_replacement = previous.is_some_and(|previous| previous != fingerprint);
    let is_confirmed = request.get(REPLACE_IDENTITY).is_some_and(|value| text(value) == "true");
    if is_replacement && !is_confirmed && gained.iter().any(|right| right.basis == Basis::Named) {
        return Err(format!(
            "another fingerprint has the name `{name}`, and the new one would take over the right to {list}; choose \
             another name, or pass --replace-identity if this node replaces that one"
        ));
    }
    let is_open = gained.iter().any(|right| right.basis == Basis::AllPeers);
    let hint = if is_open { "; --named-only excludes it from what is open to all peers" } else { "" };
    Ok((!gained.is_empty()).then(|| format!("{name} may now {list}{hint}")))
}

/// Refuses to remove a peer that a tunnel names, because the next node with that name would take its place.
pub(super) fn check_unused_name(
    before: &Configuration,
    after: &Configuration,
    name: &str,
) -> Result<(), String> {
    // If a member has the peer's name and fingerprint, the name means the same node afterwards.
    if before.fingerprint_of(name) == after.fingerprint_of(name) {
        return Ok(());
    }
    after.tunnel_use(name).map_or(Ok(()), Err)
}

/// Whether a value clears its key.
pub(super) fn is_empty(value: &Value) -> bool {
    *value == ""
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// A key of a request, and not of the stored entry. It lets a new fingerprint take over the rights of its name.
const REPLACE_IDENTITY: &str = "replace_identity";
const CLEARABLE: [&str; 5] = ["members", "within", "pool", "hook", "append_only"];
