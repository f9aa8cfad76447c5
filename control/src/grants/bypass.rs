//! Finds the exports through which a node could avoid the hook or the `within` of another export with the same, a
//! parent or a child directory, or could replace a hook. It resolves paths, so it blocks on disk.
use std::path::Path;

use dwcp_config::{Access, Export, ExportPeers};

use super::configuration::{Configuration, Keys};
use crate::hooks::{WritableExport, export_on_path, writable_exports};
use crate::node::own_files::overlaps;

/// A way around a rule of the export `guarded`.
#[derive(Debug, PartialEq, Eq)]
struct Bypass<'a> {
    through: &'a str,
    guarded: &'a str,
    rule: Rule<'a>,
}

#[derive(Debug, PartialEq, Eq)]
enum Rule<'a> {
    Hook,
    /// The text names who can read the data.
    Within(&'a str),
}

/// Refuses the export `name` if it opens a new way around another export's rule, unless the request states that it
/// wants that. Returns a note on each way around a rule that involves this export.
pub(super) fn check(
    before: &Configuration,
    after: &Configuration,
    name: &str,
    request: &Keys,
) -> Result<Vec<String>, String> {
    let Some(export) = after.export(name) else { return Ok(Vec::new()) };
    check_hook_locations(export, &after.config.exports)?;
    check_append_only(export, &after.config.exports)?;
    let known = before.export(name).map(|export| involving(before, export)).unwrap_or_default();
    let mut notes = Vec::new();
    for bypass in involving(after, export) {
        let Bypass { through, guarded, rule } = &bypass;
        let (text, is_wanted, fix) = match rule {
            Rule::Hook => (
                format!(
                    "files can reach the directory of the export `{guarded}` through `{through}` without its hook"
                ),
                request.contains_key("hook"),
                "pass --hook PROGRAM, or --hook= to run none",
            ),
            Rule::Within(reader) => (
                format!(
                    "{reader} can read the data of the export `{guarded}` through `{through}`, despite its --within"
                ),
                request.get("within").is_some_and(super::entries::is_empty),
                "choose a separate directory or other peers, or pass --within= to allow that",
            ),
        };
        // A new rule widens nothing, so an export may get one that other exports lack.
        if *through == name && !is_wanted && !known.contains(&bypass) {
            return Err(format!("nothing was changed, because then {text}; {fix}"));
        }
        notes.push(text);
    }
    Ok(notes)
}

/// The configuration's own check compares only the paths as they are spelled.
fn check_append_only(export: &Export, all: &[Export]) -> Result<(), String> {
    let conflicts = |other: &&Export| {
        (export.is_undermined_by(other) || other.is_undermined_by(export))
            && overlaps(&export.path, &other.path)
    };
    all.iter().find(conflicts).map_or(Ok(()), |other| {
        Err(format!(
            "the directory overlaps that of the export `{}`, so peers could change append-only snapshots; choose a separate one",
            other.name
        ))
    })
}

/// Whether an upload to this export runs a hook.
pub(crate) fn runs_hook(export: &Export) -> bool {
    export.access != Access::Read && !export.hook.as_os_str().is_empty()
}

/// Refuses an export with which a peer could replace its hook or that of another export.
pub(crate) fn check_hook_locations(export: &Export, all: &[Export]) -> Result<(), String> {
    let check = |hook: &Path, writable: &[WritableExport]| {
        if hook.as_os_str().is_empty() {
            return Ok(());
        }
        export_on_path(hook, writable).map_or(Ok(()), |export| {
            let hook = hook.display();
            Err(format!("the hook {hook} leads into the export `{export}`, so a peer could replace it; move it elsewhere"))
        })
    };
    check(&export.hook, &writable_exports(all))?;
    let writable = writable_exports(std::slice::from_ref(export));
    all.iter().try_for_each(|other| check(&other.hook, &writable))
}

fn involving<'a>(configuration: &'a Configuration, export: &'a Export) -> Vec<Bypass<'a>> {
    let others = configuration.config.exports.iter().filter(|other| other.name != export.name);
    let pairs = others.flat_map(|other| [[export, other], [other, export]]);
    pairs.flat_map(|[through, guarded]| between(configuration, through, guarded)).collect()
}

fn between<'a>(
    configuration: &'a Configuration,
    through: &'a Export,
    guarded: &'a Export,
) -> Vec<Bypass<'a>> {
    let mut rules = Vec::new();
    if runs_hook(guarded) && through.access != Access::Read && through.hook != guarded.hook {
        rules.push(Rule::Hook);
    }
    rules.extend(outside_readers(configuration, through, guarded).into_iter().map(Rule::Within));
    // This test comes last, because only it touches the disk.
    if rules.is_empty() || !overlaps(&through.path, &guarded.path) {
        return Vec::new();
    }
    rules.into_iter().map(|rule| Bypass { through: &through.name, guarded: &guarded.name, rule }).collect()
}

/// The nodes that could read `through`, but that neither `guarded` nor its `within` admits.
fn outside_readers<'a>(configuration: &'a Configuration, through: &Export, guarded: &Export) -> Vec<&'a str> {
    if through.access == Access::Write {
        return Vec::new();
    }
    let Some(within) = &guarded.within else { return Vec::new() };
    let (mesh, is_readable) = (&configuration.mesh, guarded.access != Access::Write);
    // `within` limits only members, so a configured peer may read whatever lists it.
    let peers = configuration.config.peers.iter().filter(|peer| {
        let fingerprint = &peer.identity.0;
        let is_admitted = (is_readable && mesh.is_listed_peer(guarded, fingerprint))
            || mesh.member(fingerprint).is_some_and(|member| member.matches(within));
        mesh.is_listed_peer(through, fingerprint) && !is_admitted
    });
    let mut readers: Vec<&str> = peers.map(|peer| peer.name.as_str()).collect();
    if through.peers == ExportPeers::All && !(is_readable && guarded.peers == ExportPeers::All) {
        readers.push("any later peer");
    }
    // The mesh compares paths as they are written, so a symbolic link hides the overlap from it.
    let is_confined = mesh.confinements(&through.path).any(|(_, applied)| applied == within);
    if through.members.is_some() && !is_confined {
        readers.push("a member");
    }
    readers
}
